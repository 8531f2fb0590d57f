// Prints the addresses that Spring Boot's binder takes from the environment.
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.support.SpringApplicationJsonEnvironmentPostProcessor;
import org.springframework.cloud.netflix.eureka.EurekaClientConfigBean;
import org.springframework.core.env.StandardEnvironment;

public class SpringVariables {
    public static void main(String[] properties) {
        var environment = new StandardEnvironment();
        new SpringApplicationJsonEnvironmentPostProcessor().postProcessEnvironment(environment, null);
        var binder = Binder.get(environment);
        var eureka = binder.bind("eureka.client", Bindable.ofInstance(new EurekaClientConfigBean())).get();
        System.out.println(eureka.getEurekaServerServiceUrls("defaultZone").get(0));
        for (String property : properties) {
            System.out.println(binder.bind(property, String.class).get());
        }
    }
}
