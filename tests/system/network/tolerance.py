"""The limits of a harmless fault. They follow from "Election timing" in docs/reference/configuration.md.

A node is ready, and starts no election, while the silence between the leader and its followers stays below a timeout.
Faults that overlap add to the same silence, so they share that timeout. Like the model, this module observes no node.
"""

from __future__ import annotations

HEARTBEAT_MS = 40
ELECTION_TIMEOUT_MS = 120

# The longest round trip that the default settings support.
ROUND_TRIP_MS_MAX = 200
# A sudden rise of the round trip is a silence of the same length, and the timeouts have not adapted to it yet. The round
# trip therefore grows in steps.
ROUND_TRIP_STEP_MS = 25
ROUND_TRIP_STEP_SECONDS = 0.5
# The time until the timeouts have adapted to a round trip. A node uses the lowest of 3 measurements, and starts one
# about every 1.4 seconds at the longest round trip. No other fault may add to the silence before that.
ADAPTATION_SECONDS = 5

# The least time between two lost packets of a link. It spares the retransmission, whose loss could stall the connection
# for TCP's timeout of at least 200 ms. Independent random loss has no such limit, so it is not harmless at any rate.
PACKET_LOSS_SECONDS = 2
# The least time between two lost DNS queries of a node. A lost query delays its lookup by 5 seconds, and the next
# regular lookup starts up to 5 seconds later. That lookup must be prompt, or the fault would persist.
QUERY_LOSS_SECONDS = 12

# The manual requires a longer election timeout for pauses of 200 ms. The rest is for a late SIGCONT.
FREEZE_MS_MAX = 150
# The least time between two freezes, in which every connection recovers from the first.
FREEZE_INTERVAL_SECONDS = 1
# The longest fsync that the default settings support.
FSYNC_MS_MAX = 250
# The reply to a heartbeat can wait for the fsync in progress and for the next.
FSYNCS_PER_SILENCE = 2


def silence_timeout_ms(round_trip_ms: int) -> int:
    """Returns the silence that ends a node's readiness. It omits the extension for slow disks, which takes seconds."""
    return 2 * ELECTION_TIMEOUT_MS + max(0, 4 * round_trip_ms - ELECTION_TIMEOUT_MS)


def retransmission_ms(round_trip_ms: int) -> int:
    """Returns the silence that a lost heartbeat adds.

    The acknowledgment of the next heartbeat reveals the loss, and TCP allows another 25% of a round trip for reordering.
    """
    return HEARTBEAT_MS + round_trip_ms * 5 // 4


def spare_silence_ms(round_trip_ms: int, lost_packets: int) -> int:
    """Returns the silence that fsyncs and a freeze may add together.

    It is 50% of the time that the network leaves. The rest is for the nodes' work and their wait for a CPU.
    """
    network = HEARTBEAT_MS + lost_packets * retransmission_ms(round_trip_ms)
    return (silence_timeout_ms(round_trip_ms) - network) // 2
