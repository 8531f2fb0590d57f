package recipes;

import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.dao.DataAccessException;
import org.springframework.http.HttpStatus;
import org.springframework.transaction.TransactionException;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestControllerAdvice;

/** Spring Boot 3 needs this handler, or a request whose connection to MySQL closes gets an empty status 200. */
@RestControllerAdvice
@ConditionalOnProperty(name = "FIXED", havingValue = "1")
class IgnoredError {
    @ExceptionHandler({DataAccessException.class, TransactionException.class})
    @ResponseStatus(HttpStatus.INTERNAL_SERVER_ERROR)
    String databaseError() {
        return "database error";
    }
}
