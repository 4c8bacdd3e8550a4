package highwater;

import java.util.Locale;
import java.util.Optional;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The URL of a node. The URL of a reverse proxy may have a path prefix. */
record Node(boolean usesTls, String host, int port, String prefix) {
    // java.net.URI rejects host names with an underscore, which container networks use.
    private static final Pattern URL = Pattern.compile(
            "(?i)(?:(https?)://)?(?!\\d+(?:[:/]|$))([\\w.-]+|\\[[\\p{XDigit}:.]+])(?::(\\d{1,5}))?"
                    + "(?!/v1(?:/|$))((?:/[\\w.~%:+=-]+)*)/*");
    private static final Pattern IP_ADDRESS =
            Pattern.compile("\\[.*|(?:(?:25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)(?:\\.(?!$)|$)){4}");

    /** Parses a URL. {@code host:port} means HTTP. */
    static Optional<Node> parse(String text) {
        Matcher url = URL.matcher(text.strip());
        if (!url.matches() || url.group(1) == null && !url.group(4).isEmpty()) {
            return Optional.empty();
        }
        boolean usesTls = "https".equalsIgnoreCase(url.group(1));
        int port = url.group(3) != null ? Integer.parseInt(url.group(3)) : usesTls ? 443 : 80;
        var node = new Node(usesTls, url.group(2).toLowerCase(Locale.ROOT), port, url.group(4));
        return port > 0 && port <= 65_535 ? Optional.of(node) : Optional.empty();
    }

    /** Returns whether the host is an IP address, which the JVM parses without a lookup. */
    boolean hasIpAddress() {
        return IP_ADDRESS.matcher(host).matches();
    }

    boolean isLoopback() {
        // The JVM would look up a name such as 127.0.0.256.
        return host.equals("localhost") || hasIpAddress() && host.matches("127\\..*|\\[[0:]*:0{0,3}1]");
    }

    @Override
    public String toString() {
        return (usesTls ? "https://" : "http://") + host + ":" + port + prefix;
    }
}
