package highwater;

import java.net.InetSocketAddress;
import java.util.List;
import java.util.Set;

/** The addresses for a new connection. They are fresh, or they are last addresses, which a later answer can outdate. */
final class Addresses {
    final List<InetSocketAddress> list;
    /** The name and the lookup that the last addresses come from. Both are null for fresh addresses. */
    private final HostName name;
    private final HostName.Found found;

    private Addresses(List<InetSocketAddress> list, HostName name, HostName.Found found) {
        this.list = list;
        this.name = name;
        this.found = found;
    }

    static Addresses fresh(List<InetSocketAddress> list) {
        return new Addresses(list, null, null);
    }

    static Addresses last(HostName name, HostName.Found found, int port) {
        return new Addresses(found.withPort(port), name, found);
    }

    boolean isFresh() {
        return name == null;
    }

    /** Returns whether this is a last address that no later answer has confirmed. */
    boolean isLast(InetSocketAddress address) {
        return !isFresh() && (name.last() == found || isOutdated(address));
    }

    /**
     * Returns whether this is a last address that the latest answer lacks. A fresh address is never outdated, because
     * DNS may return rotating subsets.
     */
    boolean isOutdated(InetSocketAddress address) {
        return !isFresh() && !name.last().addresses().contains(address.getAddress());
    }

    /** Runs the action if the address is or becomes outdated. Returns the action that stops watching it. */
    Runnable onOutdated(InetSocketAddress address, Runnable action) {
        if (isFresh()) {
            return () -> {};
        }
        Runnable check = () -> {
            if (isOutdated(address)) {
                action.run();
            }
        };
        Runnable stop = name.onAnswer(check);
        check.run();
        return stop;
    }

    /** Returns the latest answer if it differs from these last addresses, and otherwise null. */
    Addresses replacement() {
        if (isFresh()) {
            return null;
        }
        List<InetSocketAddress> latest = name.last().withPort(list.get(0).getPort());
        return Set.copyOf(latest).equals(Set.copyOf(list)) ? null : fresh(latest);
    }
}
