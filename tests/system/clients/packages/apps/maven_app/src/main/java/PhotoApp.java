import highwater.HighwaterClient;
import java.io.IOException;
import java.time.Duration;
import java.util.concurrent.locks.LockSupport;
import java.util.function.LongSupplier;

/**
 * Takes ids on several threads until its input ends, and prints each as "THREAD ID". It never retries, and the first
 * error stops the process. Its arguments are the number of threads and the deadline in seconds.
 */
public final class PhotoApp {
    private static volatile boolean isStopping;

    private PhotoApp() {}

    public static void main(String[] arguments) throws IOException {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        // The ranges are small, so that even a short election interrupts a refill. The process must exit without close.
        LongSupplier ids = HighwaterClient.builder().deadline(Duration.ofSeconds(Long.parseLong(arguments[1])))
                .rangeSize(1, 20).build().sequence("photos");
        for (int number = 0; number < Integer.parseInt(arguments[0]); number++) {
            String prefix = number + " ";
            new Thread(() -> {
                while (!isStopping) {
                    System.out.println(prefix + ids.getAsLong());
                    LockSupport.parkNanos(5_000_000); // leaves CPU time for the election
                }
            }).start();
        }
        System.in.readAllBytes();
        isStopping = true;
    }
}
