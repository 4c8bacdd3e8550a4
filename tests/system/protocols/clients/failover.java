// Takes ids with pgjdbc or MariaDB Connector/J. See failover.rs for the input and output.
// Arguments: pgjdbc|mariadb URL.
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Scanner;

class Failover {
    static final int ATTEMPTS = 200;
    static Connection connection;

    public static void main(String[] arguments) throws InterruptedException {
        Scanner input = new Scanner(System.in);
        while (input.hasNextLine()) {
            if (input.nextLine().equals("connect")) {
                connection = null;
            }
            System.out.println(leaseWithRetries(arguments[0], arguments[1]));
        }
    }

    static long leaseWithRetries(String library, String url) throws InterruptedException {
        for (int attempt = 0; attempt < ATTEMPTS; attempt++) {
            try {
                if (connection == null) {
                    connection = DriverManager.getConnection(url);
                }
                return lease(library);
            } catch (SQLException error) {
                System.err.println(library + " " + error);
                connection = null;
                Thread.sleep(100);
            }
        }
        throw new IllegalStateException("no attempt succeeded");
    }

    static long lease(String library) throws SQLException {
        Statement statement = connection.createStatement();
        ResultSet rows;
        if (library.equals("pgjdbc")) {
            rows = statement.executeQuery("SELECT nextval('ids')");
        } else {
            statement.executeUpdate("REPLACE INTO ids (stub) VALUES ('a')", Statement.RETURN_GENERATED_KEYS);
            rows = statement.getGeneratedKeys();
        }
        return rows.next() ? rows.getLong(1) : 0;
    }
}
