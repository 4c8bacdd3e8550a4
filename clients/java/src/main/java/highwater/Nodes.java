package highwater;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;

/** The configured and the discovered nodes, in the order in which to try them. */
final class Nodes {
    private static final int NODES_MAX = 64;
    private static final long PROBE_TIMEOUT_MIN = 2_000;

    final List<Node> configured;
    /**
     * Whether an address without a scheme means HTTPS, except on loopback. A client with a token or a CA uses plain
     * HTTP only there, or if the user has written {@code http://}.
     */
    private final boolean defaultsToTls;
    private final List<Node> known;
    private List<Node> excluded = List.of();

    Nodes(List<String> urls, boolean hasCredentials) {
        List<String> texts = urls.stream().flatMap(list -> Stream.of(list.split(","))).filter(url -> !url.isBlank())
                .map(String::strip).toList();
        // The error shows no URL, because a comma in a password spreads it over several.
        if (texts.stream().anyMatch(url -> url.contains("@"))) {
            throw new IllegalArgumentException(
                    "a URL with a user name or password is not a valid node URL: use a token instead");
        }
        defaultsToTls = hasCredentials && !texts.stream().allMatch(url -> url.matches("(?i)http://.*"));
        configured = texts.stream()
                .map(url -> parse(url).orElseThrow(() -> new IllegalArgumentException(
                        "\"" + Token.redact(url)
                                + "\" is not a valid node URL: use http://host:port or https://host:port")))
                .distinct().toList();
        Arguments.inRange("the number of node URLs", configured.size(), 1, NODES_MAX);
        known = new ArrayList<>(configured);
    }

    synchronized List<Node> known() {
        return List.copyOf(known);
    }

    synchronized List<Node> usable() {
        List<Node> usable = known.stream().filter(node -> !excluded.contains(node)).toList();
        return usable.isEmpty() ? known() : usable;
    }

    /** Moves a node that failed to the end of the order. */
    synchronized void demote(Node node) {
        if (known.remove(node)) {
            known.add(node);
        }
    }

    /** Moves a node that served a call to the front of the order. */
    synchronized void prefer(Node node) {
        if (known.remove(node)) {
            known.add(0, node);
        }
    }

    /** Replaces the list of nodes that belong to another cluster. */
    synchronized void exclude(List<Node> foreign) {
        excluded = foreign;
    }

    /**
     * Learns the members in a response to {@code GET /v1/cluster}, unless the client is behind a reverse proxy. That is
     * the case if a configured URL has a path prefix, or the responding node is unreachable at its advertised address.
     */
    void learn(Json cluster, Sender sender, long deadline) {
        List<Json> members = cluster.objects("members");
        if (members.isEmpty() || configured.stream().anyMatch(node -> !node.prefix().isEmpty())) {
            return;
        }
        String id = cluster.text("node");
        Optional<Node> responder =
                members.stream().filter(member -> member.text("id").equals(id)).findFirst().flatMap(this::address);
        if (responder.isPresent() && !known().contains(responder.get())
                && !id.equals(sender.identify(responder.get(), Math.max(deadline, PROBE_TIMEOUT_MIN)))) {
            return;
        }
        Stream<Node> discovered = members.stream().flatMap(member -> address(member).stream());
        List<Node> current = Stream.concat(configured.stream(), discovered).distinct().limit(NODES_MAX).toList();
        synchronized (this) {
            known.retainAll(current);
            known.addAll(current.stream().filter(node -> !known.contains(node)).toList());
        }
    }

    /** Returns the URL of a member, unless its address would not lead to it from this machine. */
    private Optional<Node> address(Json member) {
        String api = member.text("api");
        if (api.contains("://")) {
            return Optional.empty();
        }
        return parse(configured.get(0).usesTls() ? "https://" + api : api)
                .filter(node -> !List.of("0.0.0.0", "[::]").contains(node.host()))
                .filter(node -> !node.isLoopback() || configured.stream().anyMatch(Node::isLoopback));
    }

    /** Parses a URL, and chooses the scheme if it has none. */
    private Optional<Node> parse(String text) {
        Optional<Node> node = Node.parse(text);
        if (node.isEmpty() || text.contains("://")) {
            return node;
        }
        return defaultsToTls && !node.get().isLoopback() ? Node.parse("https://" + text) : node;
    }
}
