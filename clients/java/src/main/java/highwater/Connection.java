package highwater;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.BufferedInputStream;
import java.io.ByteArrayOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.SocketException;
import java.nio.ByteBuffer;
import java.nio.channels.SocketChannel;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.regex.Pattern;

/** One HTTP/1.1 connection, which one thread uses at a time. A timer, an abort or an interrupt ends any I/O. */
final class Connection {
    private static final int RESPONSE_BYTES_MAX = 1 << 20;
    private static final Pattern STATUS_LINE = Pattern.compile("HTTP/1\\.[01] \\d{3}( .*)?");

    final Node node;
    final InetSocketAddress address;
    /** The addresses from which {@link #address} was chosen. */
    private final Addresses choice;
    private final SocketChannel channel;
    private CompletableFuture<Void> timer = new CompletableFuture<>();
    private final InputStream input;
    private final OutputStream output;
    private int bytesLeft;

    /** Connects to one address of the node, and completes the TLS handshake. */
    Connection(Attempt attempt, InetSocketAddress address, Addresses choice, Trust trust, long connectTimeout)
            throws IOException {
        this.node = attempt.node;
        this.address = address;
        this.choice = choice;
        this.channel = SocketChannel.open();
        // An outdated address may drop packets.
        Runnable stopWatching = choice.onOutdated(address, this::abort);
        try {
            attempt.onCancel(this::abort);
            closeAfter(attempt.until - Background.now());
            Socket socket = channel.socket();
            socket.setTcpNoDelay(true);
            socket.connect(address, (int) Math.max(connectTimeout, 1));
            socket = node.usesTls() ? trust.handshake(socket, attempt) : socket;
            input = new BufferedInputStream(socket.getInputStream());
            output = socket.getOutputStream();
        } catch (IOException error) {
            close();
            throw error;
        } finally {
            stopWatching.run();
        }
        // An answer that has just arrived may still abort the connection, and the request would then count as sent.
        if (isOutdated()) {
            close();
            throw new SocketException("DNS no longer returns the address");
        }
    }

    /** Returns whether the connection was opened to a last address that the latest answer lacks. */
    boolean isOutdated() {
        return choice.isOutdated(address);
    }

    /** Returns whether the connection is at a last address that no later answer has confirmed. */
    private boolean isAtLastAddress() {
        return choice.isLast(address);
    }

    /** Replaces the timer that closes the connection. */
    void closeAfter(long delay) {
        timer.complete(null);
        timer = new CompletableFuture<Void>().orTimeout(delay, MILLISECONDS);
        timer.exceptionally(timeout -> {
            abort();
            return null;
        });
    }

    /** Stops the timer, and returns whether the connection can carry another request. Does not block. */
    boolean resume() {
        try {
            boolean isIdle = timer.complete(null) && channel.isOpen() && input.available() == 0;
            channel.configureBlocking(false);
            isIdle = isIdle && channel.read(ByteBuffer.allocate(1)) == 0;
            channel.configureBlocking(true);
            return isIdle;
        } catch (IOException closed) {
            return false;
        }
    }

    void close() {
        timer.complete(null);
        abort();
    }

    /** Closes the socket. Any thread may call this. */
    void abort() {
        try {
            channel.close();
        } catch (IOException ignored) {
            // The channel is unusable either way.
        }
    }

    /** Sends a request, which must be ASCII, and reads its response. */
    Transport.Response exchange(String method, String target, Map<String, String> headers, String body)
            throws IOException {
        var request = new StringBuilder(method + " " + node.prefix() + target + " HTTP/1.1\r\n");
        request.append("host: " + node.host() + ":" + node.port() + "\r\n");
        headers.forEach((name, value) -> request.append(name + ": " + value + "\r\n"));
        request.append(body.isEmpty() ? "\r\n" : "content-length: " + body.length() + "\r\n\r\n" + body);
        output.write(request.toString().getBytes(UTF_8));
        bytesLeft = RESPONSE_BYTES_MAX;
        while (true) {
            String line = readLine();
            if (!STATUS_LINE.matcher(line).matches()) {
                throw new IOException("the response is not HTTP");
            }
            int status = Integer.parseInt(line, 9, 12, 10);
            Map<String, String> fields = readFields();
            if (status >= 200) {
                String text = status == 204 || status == 304 ? "" : new String(readBody(fields), UTF_8);
                if (line.startsWith("HTTP/1.0") || "close".equalsIgnoreCase(fields.get("connection"))) {
                    close();
                }
                return new Transport.Response(status, fields, text, new Transport.Source(address, isAtLastAddress()));
            }
        }
    }

    private Map<String, String> readFields() throws IOException {
        var fields = new HashMap<String, String>();
        for (String line = readLine(); !line.isEmpty(); line = readLine()) {
            String[] parts = line.split(":", 2);
            fields.put(parts[0].toLowerCase(Locale.ROOT), parts[parts.length - 1].strip());
        }
        return fields;
    }

    private byte[] readBody(Map<String, String> fields) throws IOException {
        if (!fields.containsKey("transfer-encoding")) {
            String length = fields.get("content-length");
            return length == null ? input.readNBytes(bytesLeft) : read(Integer.parseInt(length));
        }
        var body = new ByteArrayOutputStream();
        while (true) {
            int length = Integer.parseInt(readLine().split(";", 2)[0].strip(), 16);
            if (length == 0) {
                readFields();
                return body.toByteArray();
            }
            body.write(read(length));
            readLine();
        }
    }

    private String readLine() throws IOException {
        var line = new StringBuilder();
        for (byte next = read(1)[0]; next != '\n'; next = read(1)[0]) {
            line.append((char) (next & 0xff));
        }
        return line.toString().strip();
    }

    private byte[] read(int length) throws IOException {
        if (length > bytesLeft) {
            throw new IOException("the response exceeds 1 MiB");
        }
        bytesLeft -= length;
        byte[] bytes = input.readNBytes(length);
        if (bytes.length < length) {
            throw new EOFException("the connection was closed");
        }
        return bytes;
    }
}
