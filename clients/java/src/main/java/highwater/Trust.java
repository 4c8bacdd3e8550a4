package highwater;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Arrays;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.SSLSocketFactory;
import javax.net.ssl.TrustManagerFactory;

/** Verifies nodes with a CA file, which may change while the client runs, or with an {@link SSLContext}. */
final class Trust {
    private static final int FILE_BYTES_MAX = 1 << 20;

    private record Loaded(byte[] pem, SSLSocketFactory sockets) {}

    private final Path file;
    private final long refreshWait;
    private final SharedTask<Void> check = new SharedTask<>(() -> {
        reload();
        return null;
    });
    private volatile Loaded loaded;

    /** At most one of the file and the context is set. Without either, the JVM's default context applies. */
    Trust(Path file, SSLContext context, Timing timing) {
        this.file = file;
        this.refreshWait = timing.refreshWait();
        this.loaded = context == null ? null : new Loaded(null, context.getSocketFactory());
    }

    /** Reads the file in the calling thread, unless a read has succeeded. */
    void load() throws IOException {
        if (loaded != null) {
            return;
        }
        try {
            reload();
        } catch (IOException | GeneralSecurityException error) {
            throw CredentialFile.CA.unreadable(file, error);
        }
    }

    Socket handshake(Socket plain, Attempt attempt) throws IOException {
        if (file != null) {
            // A learned member may be the first node with TLS.
            load();
            // If the check fails, the file may be in the middle of a renewal. The next connection reads it again.
            SharedTask.Run<Void> run = check.start();
            attempt.await(run.result(), run.start() + refreshWait);
        }
        Node node = attempt.node;
        var sockets = loaded == null ? (SSLSocketFactory) SSLSocketFactory.getDefault() : loaded.sockets();
        // With an explicit host, the socket checks the certificate against it and makes no reverse lookup.
        var socket = (SSLSocket) sockets.createSocket(plain, node.host().replaceAll("[\\[\\]]", ""), node.port(), true);
        SSLParameters parameters = socket.getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        socket.setSSLParameters(parameters);
        socket.startHandshake();
        return socket;
    }

    private void reload() throws IOException, GeneralSecurityException {
        if (file == null) {
            return;
        }
        byte[] pem;
        try (var input = Files.newInputStream(file)) {
            pem = input.readNBytes(FILE_BYTES_MAX);
        }
        if (loaded != null && Arrays.equals(pem, loaded.pem())) {
            return;
        }
        KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        for (var ca : CertificateFactory.getInstance("X.509").generateCertificates(new ByteArrayInputStream(pem))) {
            store.setCertificateEntry("ca-" + store.size(), ca);
        }
        if (store.size() == 0) {
            throw new IOException("the file is empty");
        }
        var managers = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        managers.init(store);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(null, managers.getTrustManagers(), null);
        loaded = new Loaded(pem, context.getSocketFactory());
    }
}
