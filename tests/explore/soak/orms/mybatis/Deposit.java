import com.baomidou.mybatisplus.annotation.Version;
import com.baomidou.mybatisplus.core.MybatisConfiguration;
import com.baomidou.mybatisplus.core.MybatisSqlSessionFactoryBuilder;
import com.baomidou.mybatisplus.core.mapper.BaseMapper;
import com.baomidou.mybatisplus.extension.plugins.MybatisPlusInterceptor;
import com.baomidou.mybatisplus.extension.plugins.inner.OptimisticLockerInnerInterceptor;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import org.apache.ibatis.datasource.unpooled.UnpooledDataSource;
import org.apache.ibatis.mapping.Environment;
import org.apache.ibatis.session.SqlSessionFactory;
import org.apache.ibatis.transaction.jdbc.JdbcTransactionFactory;

/** Each request deposits 10, and repeats a refused update once. With FIXED=1, it first reads the row again. */
public class Deposit {
    public static class Account {
        public Integer id;
        public Integer balance;
        @Version public Integer version;
    }

    public interface Accounts extends BaseMapper<Account> {}

    static Account credited(Accounts accounts) {
        Account account = accounts.selectById(1);
        account.balance += 10;
        return account;
    }

    static boolean deposit(Accounts accounts) {
        Account account = credited(accounts);
        if (accounts.updateById(account) == 1) {
            return true;
        }
        if ("1".equals(System.getenv("FIXED"))) {
            account = credited(accounts);
        }
        return accounts.updateById(account) == 1;
    }

    static SqlSessionFactory sessions() {
        var source = new UnpooledDataSource(
                "com.mysql.cj.jdbc.Driver",
                System.getenv("SPRING_DATASOURCE_URL"),
                System.getenv("SPRING_DATASOURCE_USERNAME"),
                System.getenv("SPRING_DATASOURCE_PASSWORD"));
        var configuration = new MybatisConfiguration(new Environment("test", new JdbcTransactionFactory(), source));
        var plugins = new MybatisPlusInterceptor();
        plugins.addInnerInterceptor(new OptimisticLockerInnerInterceptor());
        configuration.addInterceptor(plugins);
        configuration.addMapper(Accounts.class);
        return new MybatisSqlSessionFactoryBuilder().build(configuration);
    }

    public static void main(String[] arguments) throws IOException {
        SqlSessionFactory sessions = sessions();
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])), 0);
        server.createContext("/", exchange -> {
            int status;
            try (var session = sessions.openSession(true)) {
                status = deposit(session.getMapper(Accounts.class)) ? 200 : 409;
            } catch (RuntimeException error) {
                error.printStackTrace();
                status = 500;
            }
            exchange.sendResponseHeaders(status, -1);
            exchange.close();
        });
        server.start();
    }
}
