package recipes;

import static recipes.Recipes.require;

import com.baomidou.mybatisplus.core.conditions.query.QueryWrapper;
import com.baomidou.mybatisplus.core.mapper.BaseMapper;
import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import org.apache.ibatis.annotations.Mapper;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.http.HttpStatus;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;

/** Two requests both find no row, and both add it. The fix is a unique index, whose violation is handled. */
@RestController
class Phantom {
    private final Tags tags;
    private final CustomerMapper customers;

    Phantom(Tags tags, CustomerMapper customers) {
        this.tags = tags;
        this.customers = customers;
    }

    @PostMapping("/tag/{name}")
    public long tagWithJpa(@PathVariable String name) {
        require(!tags.existsByName(name));
        Tag tag = new Tag();
        tag.name = name;
        try {
            return tags.saveAndFlush(tag).id;
        } catch (DataIntegrityViolationException duplicate) {
            throw new ResponseStatusException(HttpStatus.CONFLICT);
        }
    }

    @PostMapping("/register/{phone}")
    public long registerWithMyBatis(@PathVariable String phone) {
        require(!customers.exists(new QueryWrapper<Customer>().eq("phone", phone)));
        Customer customer = new Customer();
        customer.phone = phone;
        try {
            customers.insert(customer);
            return customer.id;
        } catch (DuplicateKeyException duplicate) {
            throw new ResponseStatusException(HttpStatus.CONFLICT);
        }
    }
}

@Entity
class Tag {
    @Id @GeneratedValue(strategy = GenerationType.IDENTITY) Long id;
    String name;
}

interface Tags extends JpaRepository<Tag, Long> {
    boolean existsByName(String name);
}

class Customer {
    Long id;
    String phone;
}

@Mapper
interface CustomerMapper extends BaseMapper<Customer> {}
