// Takes ids with MariaDB Connector/J under HikariCP, in client-side and server-side prepared
// statements. Arguments: HOST PORT [CA_FILE TOKEN].
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

class MysqlJdbc {
    public static void main(String[] arguments) throws SQLException {
        boolean isSecure = arguments.length > 2;
        String url = "jdbc:mariadb://" + arguments[0] + ":" + arguments[1] + "/tickets?user=app"
            + (isSecure ? "&useSsl=true&serverSslCert=" + arguments[2] : "");
        for (String option : new String[] {"", "&useServerPrepStmts=true"}) {
            try (HikariDataSource pool = new HikariDataSource()) {
                pool.setJdbcUrl(url + option);
                pool.setPassword(isSecure ? arguments[3] : "unused");
                try (Connection connection = pool.getConnection()) {
                    takeIds(connection);
                }
            }
        }
    }

    static void takeIds(Connection connection) throws SQLException {
        connection.setAutoCommit(false);
        PreparedStatement ticket = connection.prepareStatement(
            "REPLACE INTO Tickets64 (stub) VALUES (?)", Statement.RETURN_GENERATED_KEYS);
        ticket.setString(1, "a");
        ticket.executeUpdate();
        printAll(ticket.getGeneratedKeys());
        printAll(connection.prepareStatement("SELECT LAST_INSERT_ID()").executeQuery());
        connection.commit();
        PreparedStatement block = connection.prepareStatement(
            "UPDATE Tickets64 SET id = LAST_INSERT_ID(id + ?)", Statement.RETURN_GENERATED_KEYS);
        block.setInt(1, 10);
        block.executeUpdate();
        printAll(block.getGeneratedKeys());
        printAll(connection.prepareStatement("SELECT NEXTVAL(Tickets64)").executeQuery());
        try {
            connection.prepareStatement("REPLACE INTO missing (stub) VALUES ('a')").execute();
        } catch (SQLException error) {
            System.out.println(error.getErrorCode());
        }
    }

    static void printAll(ResultSet rows) throws SQLException {
        while (rows.next()) {
            System.out.print(rows.getLong(1) + " ");
        }
    }
}
