package highwater;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Pattern;

/** The secret that authenticates requests. Its file may be replaced while the client runs. */
final class Token {
    private static final int FILE_BYTES_MAX = 1 << 16;
    /** A generated token, or enough of it to guess the rest. */
    private static final Pattern GENERATED = Pattern.compile("hwt_[0-9A-Za-z]{32,}");

    private final Path file;
    private final SharedTask<String> reread;
    private volatile String secret;

    /** Either or both arguments may be null. */
    Token(String secret, Path file) {
        if (secret != null && file != null) {
            throw new IllegalArgumentException("set either token or tokenFile, not both");
        }
        this.file = file;
        this.reread = new SharedTask<>(() -> this.secret = read(file));
        this.secret = file != null ? read(file) : secret != null ? check(secret, "the token setting") : null;
    }

    String secret() {
        return secret;
    }

    /**
     * Returns whether the secret differs from the one that a node rejected. If it does not yet, this waits for a read
     * of the file, at most until the attempt ends.
     */
    boolean reload(String rejected, Attempt attempt) {
        try {
            // A read that is already in flight may have opened the file before its rotation, so a second one follows.
            int reads = reread.isRunning() ? 2 : 1;
            for (; file != null && reads > 0 && Objects.equals(secret, rejected); reads--) {
                // If the read fails, the file may be in the middle of a rotation. The next rejection reads it again.
                attempt.await(reread.start().result(), attempt.until);
            }
        } catch (InterruptedIOException ignored) {
            // The call no longer needs this attempt.
        }
        return !Objects.equals(secret, rejected);
    }

    /** Returns the text without its tokens. */
    static String redact(String text) {
        return GENERATED.matcher(text).replaceAll("hwt_***");
    }

    private static String read(Path file) {
        try (var input = Files.newInputStream(file)) {
            if (file.getFileSystem().supportedFileAttributeViews().contains("unix")) {
                Map<String, Object> status = Files.readAttributes(file, "unix:uid,mode");
                // Kubernetes and systemd provide secrets in files that root owns and a group may read.
                if (((int) status.get("mode") & ((int) status.get("uid") == 0 ? 037 : 077)) != 0) {
                    throw new IllegalArgumentException(
                            file + " is accessible to other users: run chmod 600 on it, "
                                    + "make this process's user its owner, and rotate the token");
                }
            }
            return check(new String(input.readNBytes(FILE_BYTES_MAX), ISO_8859_1), file.toString());
        } catch (IOException error) {
            IOException described = CredentialFile.TOKEN.unreadable(file, error);
            throw new IllegalArgumentException(described.getMessage(), described.getCause());
        }
    }

    /** The error omits the value, which may be a secret. */
    private static String check(String value, String source) {
        if (!value.strip().matches("[!-~]+")) {
            throw new IllegalArgumentException(
                    source + " does not contain a token: expected one line of visible ASCII characters");
        }
        return value.strip();
    }
}
