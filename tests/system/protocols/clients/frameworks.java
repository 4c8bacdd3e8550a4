import com.zaxxer.hikari.HikariDataSource;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.LongSupplier;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.cfg.Configuration;
import org.hibernate.dialect.MySQL5Dialect;
import org.springframework.jdbc.support.incrementer.MySQLMaxValueIncrementer;
import org.springframework.jdbc.support.incrementer.PostgresSequenceMaxValueIncrementer;

/**
 * Prints the ids that two application instances take, each with 2 threads.
 *
 * <p>Usage: frameworks.java spring-postgresql|spring-mariadb|hibernate-postgresql|hibernate-mariadb PORT
 */
class Frameworks {
    /** Hibernate selects its pooled optimizer for an increment above 1. JPA's default is 50. */
    private static final String MAPPING = """
        <!DOCTYPE hibernate-mapping PUBLIC "-//Hibernate/Hibernate Mapping DTD 3.0//EN"
            "http://www.hibernate.org/dtd/hibernate-mapping-3.0.dtd">
        <hibernate-mapping>
          <class entity-name="Purchase">
            <id name="id" type="long">
              <generator class="org.hibernate.id.enhanced.SequenceStyleGenerator">
                <param name="sequence_name">orders</param>
                <param name="increment_size">50</param>
              </generator>
            </id>
          </class>
        </hibernate-mapping>""";

    public static void main(String[] arguments) {
        String[] library = arguments[0].split("-");
        String url = "jdbc:" + library[1] + "://127.0.0.1:" + arguments[1] + "/ids?user=app";
        List<LongSupplier> instances = new ArrayList<>();
        for (int instance = 0; instance < 2; instance++) {
            instances.add(library[0].equals("spring") ? spring(url) : hibernate(url));
        }
        List<CompletableFuture<Void>> workers = new ArrayList<>();
        for (int worker = 0; worker < 4; worker++) {
            LongSupplier ids = instances.get(worker % 2);
            Runnable work = () -> {
                for (int round = 0; round < 50; round++) {
                    System.out.println(ids.getAsLong());
                }
            };
            workers.add(CompletableFuture.runAsync(work, task -> new Thread(task).start()));
        }
        workers.forEach(CompletableFuture::join);
    }

    private static LongSupplier spring(String url) {
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl(url);
        return url.startsWith("jdbc:mariadb")
                ? new MySQLMaxValueIncrementer(pool, "orders", "value")::nextLongValue
                : new PostgresSequenceMaxValueIncrementer(pool, "orders")::nextLongValue;
    }

    private static LongSupplier hibernate(String url) {
        Configuration configuration = new Configuration().addXML(MAPPING);
        configuration.setProperty("hibernate.connection.url", url);
        if (url.startsWith("jdbc:mariadb")) {
            // Hibernate loads the dialect by name, and a source file has its own class loader.
            Thread.currentThread().setContextClassLoader(MariaDbDialect.class.getClassLoader());
            configuration.setProperty("hibernate.dialect", MariaDbDialect.class.getName());
        }
        SessionFactory factory = configuration.buildSessionFactory();
        return () -> {
            // The session is never flushed, so it assigns the id but inserts no row.
            Session session = factory.openSession();
            long id = (Long) session.save("Purchase", new HashMap<String, Object>());
            session.close();
            return id;
        };
    }

    /** Hibernate 3 predates MariaDB's sequences. */
    public static class MariaDbDialect extends MySQL5Dialect {
        @Override
        public boolean supportsSequences() {
            return true;
        }

        @Override
        public boolean supportsPooledSequences() {
            return true;
        }

        @Override
        public String getSequenceNextValString(String name) {
            return "select next value for " + name;
        }
    }
}
