package recipes;

import static recipes.Recipes.FIXED;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.LockModeType;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.data.jpa.repository.Lock;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Two requests add a like to the count that they have read. The fix locks the row, with JPA. */
@RestController
class LostUpdate {
    private final Posts posts;

    LostUpdate(Posts posts) {
        this.posts = posts;
    }

    @PostMapping("/like")
    @Transactional
    public void like() {
        Post post = FIXED ? posts.findLockedById(1) : posts.findById(1L).orElseThrow();
        post.likes++;
        posts.flush();
    }
}

@Entity
class Post {
    @Id Long id;
    int likes;
}

interface Posts extends JpaRepository<Post, Long> {
    @Lock(LockModeType.PESSIMISTIC_WRITE)
    Post findLockedById(long id);
}
