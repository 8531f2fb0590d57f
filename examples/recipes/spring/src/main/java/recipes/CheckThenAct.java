package recipes;

import static recipes.Recipes.FIXED;
import static recipes.Recipes.require;

import com.baomidou.mybatisplus.core.conditions.update.UpdateWrapper;
import com.baomidou.mybatisplus.core.mapper.BaseMapper;
import org.apache.ibatis.annotations.Mapper;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Two requests both see the last free seat. The fix repeats the check in the UPDATE, with MyBatis-Plus. */
@RestController
class CheckThenAct {
    private final HallMapper halls;

    CheckThenAct(HallMapper halls) {
        this.halls = halls;
    }

    @PostMapping("/book")
    public String book() {
        require(halls.selectById(1).free > 0);
        var take = new UpdateWrapper<Hall>().eq("id", 1).gt(FIXED, "free", 0).setSql("free = free - 1");
        require(halls.update(take) == 1);
        return "booked";
    }
}

class Hall {
    Long id;
    Integer free;
}

@Mapper
interface HallMapper extends BaseMapper<Hall> {}
