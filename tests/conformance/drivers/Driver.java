import highwater.Grant;
import highwater.HighwaterClient;
import highwater.HighwaterException;
import highwater.Sequence;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.ProcessBuilder.Redirect;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicReference;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The driver of the Java client. To advance or retire a sequence, it uses the CLI and then {@code discard}. */
public final class Driver {
    private final Map<String, Sequence> others = new HashMap<>();
    private String openRequest;
    private HighwaterClient client;
    private Sequence handle;
    private List<String> cliOptions;

    private Driver() {}

    public static void main(String[] arguments) throws Exception {
        var driver = new Driver();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String request; (request = input.readLine()) != null;) {
            String fields;
            try {
                fields = driver.serve(request);
            } catch (HighwaterException error) {
                fields = describe(error);
            }
            System.out.println("{" + fields + "}");
        }
    }

    /** Runs one request, and returns the fields of its reply. */
    private String serve(String request) throws Exception {
        switch (field(request, "op")) {
            case "open" -> open(request);
            case "create" -> client.createSequence(field(request, "sequence"));
            case "advance" -> {
                String output = change("advance", handle.name(), field(request, "to"), "--yes");
                return "\"changed\":" + field(output, "changed");
            }
            case "retire" -> change("retire", handle.name());
            case "discard" -> handle.discard();
            case "next" -> {
                String name = field(request, "sequence");
                Sequence source = name == null ? handle : others.computeIfAbsent(name, this::openHandle);
                return next(source, number(request, "callers"), number(request, "calls"), number(request, "batch"));
            }
            case "lease" -> {
                String key = field(request, "key");
                int count = number(request, "count");
                String name = handle.name();
                Grant grant = key == null ? client.lease(name, count) : client.lease(name, count, key);
                return "\"first\":\"" + grant.first() + "\",\"last\":\"" + grant.last() + "\"";
            }
            default -> throw new IllegalArgumentException(request);
        }
        return "";
    }

    private void open(String request) {
        String urls = field(request, "urls").replaceAll("[\" ]", "");
        String tokenFile = field(request, "token_file");
        Duration deadline = Duration.ofMillis(number(request, "deadline_ms"));
        var builder = HighwaterClient.builder().nodes(urls).deadline(deadline);
        cliOptions = new ArrayList<>(List.of("--url", urls, "--timeout", deadline.toMillis() + "ms"));
        if (tokenFile != null) {
            builder.tokenFile(Path.of(tokenFile));
            cliOptions.addAll(List.of("--token-file", tokenFile));
        }
        String clusterId = field(request, "cluster_id");
        client = (clusterId == null ? builder : builder.clusterId(clusterId)).build();
        openRequest = request;
        handle = openHandle(field(request, "sequence"));
    }

    private Sequence openHandle(String name) {
        Sequence.Builder settings = client.sequenceBuilder(name);
        if (field(openRequest, "max_age_ms") != null) {
            settings.maxAge(Duration.ofMillis(number(openRequest, "max_age_ms")));
        }
        if (field(openRequest, "reserve_ms") != null) {
            settings.reserve(Duration.ofMillis(number(openRequest, "reserve_ms")));
        }
        return settings.build();
    }

    private String next(Sequence source, int callers, int calls, int batch) throws Exception {
        var failure = new AtomicReference<HighwaterException>();
        Callable<List<String>> caller = () -> {
            var ids = new ArrayList<String>();
            try {
                for (int call = 0; call < calls; call++) {
                    for (long id : batch == 1 ? new long[] {source.getAsLong()} : source.nextIds(batch)) {
                        ids.add("\"" + id + "\"");
                    }
                }
            } catch (HighwaterException error) {
                failure.compareAndSet(null, error);
            }
            return ids;
        };
        ExecutorService threads = Executors.newFixedThreadPool(callers);
        var lists = new ArrayList<List<String>>();
        try {
            for (Future<List<String>> ids : threads.invokeAll(Collections.nCopies(callers, caller))) {
                lists.add(ids.get());
            }
        } finally {
            threads.shutdown();
        }
        return "\"ids\":" + lists + (failure.get() == null ? "" : "," + describe(failure.get()));
    }

    /** Runs a subcommand of the CLI, and returns its JSON output. */
    private String change(String... arguments) throws Exception {
        var command = new ArrayList<>(List.of(System.getenv("HIGHWATER_TEST_PROGRAM"), "sequence"));
        command.addAll(List.of(arguments));
        command.addAll(cliOptions);
        command.add("--json");
        Process cli = new ProcessBuilder(command).redirectError(Redirect.INHERIT).start();
        String output = new String(cli.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        if (cli.waitFor() != 0) {
            throw new IllegalStateException(command + " failed: " + output);
        }
        handle.discard();
        return output;
    }

    private static String describe(HighwaterException error) {
        String kind = error.getClass().getSimpleName().replace("Outcome", "").toLowerCase(Locale.ROOT);
        return "\"error\":{\"kind\":\"%s\",\"outcome\":\"%s\",\"code\":%s,\"text\":\"%s\"}".formatted(kind,
                error.outcome().name().toLowerCase(Locale.ROOT),
                error.code().map(code -> "\"" + code + "\"").orElse("null"),
                error.getMessage().replaceAll("[\"\\\\\\p{Cntrl}]", "'"));
    }

    /** Returns a field of a flat JSON object without escapes. A null field returns null. */
    private static String field(String json, String name) {
        String value = "(?:\"([^\"]*)\"|\\[([^]]*)]|(\\d+|true|false))";
        Matcher field = Pattern.compile("\"" + name + "\": *" + value).matcher(json);
        return field.find() ? field.group(field.group(1) != null ? 1 : field.group(2) != null ? 2 : 3) : null;
    }

    private static int number(String request, String name) {
        return Integer.parseInt(field(request, name));
    }
}
