import highwater.HighwaterClient;
import java.io.Serializable;
import java.util.Properties;
import java.util.function.LongSupplier;
import javax.persistence.Entity;
import javax.persistence.GeneratedValue;
import javax.persistence.Id;
import javax.persistence.Table;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.annotations.GenericGenerator;
import org.hibernate.annotations.Parameter;
import org.hibernate.cfg.Configuration;
import org.hibernate.dialect.Dialect;
import org.hibernate.engine.SessionImplementor;
import org.hibernate.id.Configurable;
import org.hibernate.id.IdentifierGenerator;
import org.hibernate.type.Type;

/** Stores one photo per argument in the database at {@code JDBC_URL}. The client reads {@code HIGHWATER_URL}. */
public final class HibernateExample {
    private HibernateExample() {}

    /** Takes ids from the sequence that its parameter names. */
    public static class HighwaterGenerator implements IdentifierGenerator, Configurable {
        private static final HighwaterClient CLIENT = HighwaterClient.builder().build();

        private LongSupplier ids;

        @Override
        public void configure(Type type, Properties parameters, Dialect dialect) {
            ids = CLIENT.sequence(parameters.getProperty("sequence"));
        }

        @Override
        public Serializable generate(SessionImplementor session, Object entity) {
            return ids.getAsLong();
        }
    }

    @Entity
    @Table(name = "photo")
    public static class Photo {
        @Id
        @GeneratedValue(generator = "photos")
        @GenericGenerator(name = "photos", strategy = "HibernateExample$HighwaterGenerator",
                parameters = @Parameter(name = "sequence", value = "photos"))
        Long id;

        String title;
    }

    public static void main(String[] titles) {
        SessionFactory sessions = new Configuration().addAnnotatedClass(Photo.class)
                .setProperty("hibernate.connection.url", System.getenv("JDBC_URL")).buildSessionFactory();
        Session session = sessions.openSession();
        session.beginTransaction();
        for (String title : titles) {
            var photo = new Photo();
            photo.title = title;
            session.persist(photo);
            System.out.println(photo.id);
        }
        session.getTransaction().commit();
        session.close();
        sessions.close();
    }
}
