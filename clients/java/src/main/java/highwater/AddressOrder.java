package highwater;

import java.net.InetSocketAddress;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** Orders the addresses of a node, so that a dead one does not receive every attempt. */
final class AddressOrder {
    /** Beyond this number of addresses, their order is forgotten. */
    private static final int ADDRESSES_MAX = 1_024;
    private static final long RESPONSIVE = -1;

    /** Responsive addresses come first, then new ones, and then the one that was tried least recently. */
    private final Map<InetSocketAddress, Long> ranks = new HashMap<>();
    private long lastRank;

    synchronized List<InetSocketAddress> sort(List<InetSocketAddress> addresses) {
        return addresses.stream().sorted(Comparator.comparing(address -> ranks.getOrDefault(address, 0L))).toList();
    }

    /** Moves an address that has not responded yet to the end, so that a concurrent attempt tries another one. */
    synchronized void noteAttempt(InetSocketAddress address) {
        if (ranks.size() > ADDRESSES_MAX) {
            ranks.clear();
        }
        ranks.merge(address, ++lastRank, (old, last) -> old == RESPONSIVE ? old : last);
    }

    synchronized void noteResponse(InetSocketAddress address) {
        ranks.put(address, RESPONSIVE);
    }

    synchronized void noteFailure(InetSocketAddress address) {
        ranks.put(address, ++lastRank);
    }
}
