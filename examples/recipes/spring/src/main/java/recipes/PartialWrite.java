package recipes;

import static recipes.Recipes.FIXED;

import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Each statement commits by itself, so a failure leaves a contract without its invoice. */
@RestController
class PartialWrite {
    private final Contracts contracts;

    PartialWrite(Contracts contracts) {
        this.contracts = contracts;
    }

    @PostMapping("/sign")
    public String sign() {
        if (FIXED) {
            contracts.signAtomically();
        } else {
            contracts.sign();
        }
        return "signed";
    }
}

@Service
class Contracts {
    private final JdbcTemplate db;

    Contracts(JdbcTemplate db) {
        this.db = db;
    }

    public void sign() {
        db.update("INSERT INTO contract VALUES ('ann')");
        db.update("INSERT INTO invoice VALUES ('ann')");
    }

    @Transactional
    public void signAtomically() {
        sign();
    }
}
