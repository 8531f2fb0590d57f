import java.sql.*;
import java.time.LocalDateTime;

/** Inserts and reads three orders, each in a transaction, and prints each result. */
public class Writer {
    public static void main(String[] arguments) throws SQLException {
        String url = "jdbc:mysql://127.0.0.1:" + arguments[0] + "/test?user=tester&useServerPrepStmts=true";
        Connection connection = DriverManager.getConnection(url);
        connection.setAutoCommit(false);
        PreparedStatement insert = connection.prepareStatement("insert into orders values (?, ?, ?, ?)");
        PreparedStatement select = connection.prepareStatement("select * from orders where id = ?");
        for (int id = 1; id <= 3; id++) {
            try {
                insert.setInt(1, id);
                insert.setString(2, null);
                insert.setObject(3, LocalDateTime.of(2020, 1, 2, 3, 4, 5));
                insert.setDouble(4, 1.5);
                insert.execute();
                select.setInt(1, id);
                select.executeQuery().close();
                connection.commit();
                System.out.println("ok");
            } catch (SQLException error) {
                System.out.println(error.getErrorCode() > 0 ? error.getErrorCode() : "lost");
            }
        }
    }
}
