import java.io.StringReader;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import org.postgresql.PGConnection;

/** Writes eight rows in each way that an argument names, and prints "ok", the SQLSTATE, or "lost". */
public class Writer {
    static void write(Connection connection, String way) throws Exception {
        if (way.equals("copy")) {
            var copier = connection.unwrap(PGConnection.class).getCopyAPI();
            copier.copyIn("copy by_copy from stdin", new StringReader("1\n"));
            return;
        }
        try (var insert = connection.prepareStatement("insert into by_" + way + " values (?)")) {
            insert.setInt(1, 1);
            if (way.equals("batch")) {
                insert.addBatch();
                insert.executeBatch();
            } else {
                insert.execute();
            }
        }
        if (way.equals("transaction")) {
            connection.commit();
        }
    }

    public static void main(String[] ways) throws Exception {
        var env = System.getenv();
        var url = "jdbc:postgresql://" + env.get("PGHOST") + ":" + env.get("PGPORT") + "/" + env.get("PGDATABASE");
        for (var way : ways) {
            var connection = DriverManager.getConnection(url, env.get("PGUSER"), env.get("PGPASSWORD"));
            connection.setAutoCommit(!way.equals("transaction"));
            for (int attempt = 0; attempt < 8; attempt++) {
                try {
                    write(connection, way);
                    System.out.println("ok");
                } catch (SQLException error) {
                    System.out.println(error.getSQLState().startsWith("08") ? "lost" : error.getSQLState());
                }
            }
        }
    }
}
