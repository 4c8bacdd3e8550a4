import highwater.HighwaterClient;
import java.util.function.LongSupplier;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** Stores one photo per argument in the database at {@code JDBC_URL}. The client reads {@code HIGHWATER_URL}. */
public final class SpringExample {
    private SpringExample() {}

    /** In an application, these methods belong in a {@code @Configuration} class. */
    public static class Beans {
        /** Spring closes the client when it closes the context. */
        @Bean
        public HighwaterClient highwater() {
            return HighwaterClient.builder().build();
        }

        @Bean
        public LongSupplier photoIds(HighwaterClient highwater) {
            return highwater.sequence("photos");
        }

        @Bean
        public JdbcTemplate jdbc() {
            return new JdbcTemplate(new DriverManagerDataSource(System.getenv("JDBC_URL")));
        }
    }

    /** Depends only on {@link LongSupplier}, so a unit test can pass a counter. */
    public static class PhotoRepository {
        private final JdbcTemplate jdbc;
        private final LongSupplier ids;

        public PhotoRepository(JdbcTemplate jdbc, @Qualifier("photoIds") LongSupplier ids) {
            this.jdbc = jdbc;
            this.ids = ids;
        }

        public long add(String title) {
            long id = ids.getAsLong();
            jdbc.update("INSERT INTO photo (id, title) VALUES (?, ?)", id, title);
            return id;
        }
    }

    public static void main(String[] titles) {
        try (var context = new AnnotationConfigApplicationContext(Beans.class, PhotoRepository.class)) {
            for (String title : titles) {
                System.out.println(context.getBean(PhotoRepository.class).add(title));
            }
        }
    }
}
