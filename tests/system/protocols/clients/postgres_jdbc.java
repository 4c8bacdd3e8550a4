import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;

/** Leases from the new sequence `photos` with pgjdbc and HikariCP. The argument is the URL. */
class PostgresJdbc {
    private static long last = 0;

    public static void main(String[] arguments) throws SQLException {
        URI url = URI.create(arguments[0]);
        String[] user = url.getUserInfo().split(":");
        try (HikariDataSource pool = new HikariDataSource()) {
            pool.setJdbcUrl("jdbc:" + arguments[0].replace(url.getUserInfo() + "@", ""));
            pool.setUsername(user[0]);
            pool.setPassword(user.length == 2 ? user[1] : null);
            // After five executions, pgjdbc names the statement and switches to binary results.
            for (int round = 0; round < 8; round++) {
                try (Connection connection = pool.getConnection();
                        PreparedStatement next = connection.prepareStatement("SELECT nextval(?)")) {
                    next.setString(1, "photos");
                    expectIds(next, 1);
                }
            }
            try (Connection connection = pool.getConnection()) {
                fetchInBatches(connection);
            }
        }
        System.out.println("ok");
    }

    private static void fetchInBatches(Connection connection) throws SQLException {
        connection.setAutoCommit(false);
        PreparedStatement series =
                connection.prepareStatement("SELECT nextval('photos') FROM generate_series(1, ?)");
        series.setFetchSize(3);
        series.setInt(1, 10);
        for (int round = 0; round < 20; round++) {
            expectIds(series, 10);
        }
        connection.commit();
        connection.setReadOnly(true);
        try {
            series.executeQuery();
            throw new AssertionError("a read-only transaction leased ids");
        } catch (SQLException error) {
            check(error.getSQLState().equals("25006"), error);
        }
        connection.rollback();
        check(connection.isValid(5), "the connection is not valid");
    }

    private static void expectIds(PreparedStatement statement, int count) throws SQLException {
        long end = last + count;
        try (ResultSet rows = statement.executeQuery()) {
            while (rows.next()) {
                check(rows.getLong("nextval") == ++last, rows.getLong(1));
            }
        }
        check(last == end, last);
    }

    private static void check(boolean condition, Object found) {
        if (!condition) {
            throw new AssertionError(found);
        }
    }
}
