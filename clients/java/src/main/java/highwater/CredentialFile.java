package highwater;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Pattern;

/** A file that the client reads. Its errors omit a path that may be a secret which was passed by mistake. */
enum CredentialFile {
    TOKEN("the token file"),
    CA("PEM certificates from the CA file");

    /** The forms of a secret: a character that is rare in paths, one long word, or base64, with capitals and no dot. */
    private static final Pattern SECRET =
            Pattern.compile("[\\p{ASCII}&&[^\\w ./@~-]]|[^/.]{32}|^(?=.*[A-Z])[^.]{24,}$");

    private final String description;

    CredentialFile(String description) {
        this.description = description;
    }

    /** Describes a failed read. */
    IOException unreadable(Path file, Exception error) {
        String path = file.toString();
        String shown = isPrintable(file) ? Token.redact(path) : "<not shown: may be a secret instead of a path>";
        // The system's error repeats the path.
        Exception cause = shown.equals(path) ? error : null;
        String reason = cause == null ? error.getClass().getName() : cause.toString();
        return new IOException("cannot read " + description + " " + shown + ": " + reason, cause);
    }

    private boolean isPrintable(Path file) {
        if (Files.exists(file)) {
            return true;
        }
        Path directory = file.getParent();
        while (directory != null && !Files.isDirectory(directory)) {
            directory = directory.getParent();
        }
        // The root does not count, because base64 can start with a slash.
        boolean hasAncestor = directory != null && directory.getNameCount() > 0;
        if (hasAncestor && directory.equals(file.getParent())) {
            return true;
        }
        if (!hasAncestor && this == TOKEN) {
            return false;
        }
        // A secret can contain slashes, so it may look like missing directories.
        String missing = file.toString().substring(directory == null ? 0 : directory.toString().length());
        return !SECRET.matcher(missing.replace(File.separatorChar, '/')).find();
    }
}
