package recipes;

import static recipes.Recipes.FIXED;
import static recipes.Recipes.require;

import com.baomidou.mybatisplus.core.conditions.query.QueryWrapper;
import com.baomidou.mybatisplus.core.conditions.update.UpdateWrapper;
import com.baomidou.mybatisplus.core.mapper.BaseMapper;
import org.apache.ibatis.annotations.Mapper;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Each of two doctors sees that the other is on call, and leaves. The fix locks both rows. */
@RestController
class WriteSkew {
    private final DoctorMapper doctors;

    WriteSkew(DoctorMapper doctors) {
        this.doctors = doctors;
    }

    @PostMapping("/leave/{id}")
    @Transactional
    public void leave(@PathVariable long id) {
        var onCall = new QueryWrapper<Doctor>().eq("on_call", true).last(FIXED, "FOR UPDATE");
        require(doctors.selectList(onCall).size() > 1);
        doctors.update(new UpdateWrapper<Doctor>().eq("id", id).set("on_call", false));
    }
}

class Doctor {
    Long id;
    Boolean onCall;
}

@Mapper
interface DoctorMapper extends BaseMapper<Doctor> {}
