package highwater;

import highwater.Dispatcher.Phase;
import highwater.Dispatcher.Result;
import highwater.HighwaterException.Fenced;
import highwater.HighwaterException.UnknownOutcome;
import java.util.function.BiPredicate;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Predicate;

/** One request, and the success or error that the replies to its attempts add up to. */
final class Call {
    final Sender.Request request;
    final long until;
    /** Whether the result is no longer needed, which stops the retries. */
    BooleanSupplier isAbandoned = () -> false;
    /** Receives each error response of a node, until the call succeeds. */
    Consumer<Reply> onErrorResponse = reply -> {};
    /** Whether a rejection ends a write without waiting for its other attempts. */
    Predicate<Json> endsEarlyOn = problem -> false;
    /** Whether to treat a retryable error as a rejection, given the number of earlier failures on that node. */
    BiPredicate<Json, Integer> yieldsTo = (problem, earlierFailures) -> false;
    /** The first node if it replaces the one that served the last call, or null. */
    Node chosenByDns;

    /** The first success, or null. */
    private Result success;
    /** The first rejection, or null. */
    private Reply rejection;
    /** The most informative failure, or null. */
    private Reply failure;
    /** The most informative attempt that may have been applied although its result is not used, or null. */
    private Reply unknown;
    /** The same for the calls that this one follows. */
    private Reply earlierUnknown;

    Call(Sender.Request request, long until) {
        this.request = request;
        this.until = until;
    }

    /** Returns the next call of the same operation. Its error also accounts for this call's unknown attempts. */
    Call followUp(Sender.Request next) {
        var call = new Call(next, until);
        call.isAbandoned = isAbandoned;
        call.onErrorResponse = onErrorResponse;
        call.earlierUnknown = anyUnknown();
        return call;
    }

    /** Records the result of an attempt, and returns what to do with the others. */
    Phase record(Result result) {
        Reply reply = result.reply();
        if (reply.kind() == Reply.Kind.SUCCESS && success == null) {
            success = result;
            rejection = null;
            return Phase.ENDING;
        }
        if (request.isWrite() && (reply.kind() == Reply.Kind.UNKNOWN || reply.kind() == Reply.Kind.SUCCESS)) {
            unknown = reply.orMoreInformative(unknown);
        }
        if (success != null) {
            return Phase.ENDING;
        }
        failure = reply.orMoreInformative(failure);
        if (reply.body() == null) {
            return Phase.SENDING;
        }
        onErrorResponse.accept(reply);
        if (rejection != null) {
            return Phase.WAITING;
        }
        // The node that served the last call may still accept the token.
        boolean isDetour = result.node().equals(chosenByDns) && result.earlierFailures() == 0;
        if (isDetour && reply.isUnauthenticated()) {
            return Phase.SENDING;
        }
        if (reply.kind() == Reply.Kind.REJECTED) {
            rejection = reply;
            // Another attempt of a write may have caused the rejection by succeeding.
            return request.isWrite() && !endsEarlyOn.test(reply.body()) ? Phase.WAITING : Phase.ENDING;
        }
        // Another attempt may have used the quota, and then a retry with the same key returns its ids.
        if (request.isWrite() && (result.hasOthersInFlight() || unknown != null)) {
            return Phase.SENDING;
        }
        if (yieldsTo.test(reply.body(), result.earlierFailures())) {
            rejection = reply;
            return Phase.ENDING;
        }
        return Phase.SENDING;
    }

    /** Returns the first success, or null. */
    Result success() {
        return success;
    }

    /** Returns the rejection that made the call fail, or null. */
    Reply rejection() {
        return rejection;
    }

    /** Returns whether an attempt other than the first success may have been applied. */
    boolean hasUnknownAttempt() {
        return unknown != null;
    }

    /** Returns the error of a call without a success. */
    HighwaterException error() {
        if (rejection != null && rejection.isOtherCluster()) {
            return new Fenced(rejection.describe());
        }
        Reply applied = anyUnknown();
        if (applied == null) {
            return rejection != null ? rejection.refused() : Reply.unavailable(failure);
        }
        if (rejection != null) {
            return unknownOutcome(rejection.describe(), rejection.body(), applied.cause());
        }
        if (failure == null || failure == applied) {
            return unknownOutcome(applied.describe(), applied.body(), applied.cause());
        }
        return unknownOutcome(applied.message() + ", and " + failure.describe(), failure.body(), applied.cause());
    }

    /** Returns the error of a call whose success is malformed. */
    HighwaterException malformed(String reason) {
        String message = "a node returned an invalid response (" + reason
                + "); check that the URL points to a node's API port";
        if (!request.isWrite()) {
            return new HighwaterException.Unavailable(message, null);
        }
        unknown = success.reply();
        return unknownOutcome(message, null, null);
    }

    private Reply anyUnknown() {
        return unknown != null ? unknown : earlierUnknown;
    }

    private static UnknownOutcome unknownOutcome(String reason, Json problem, Throwable cause) {
        String advice = "; it is safe to retry, and at worst leaves a gap";
        return new UnknownOutcome("the request may have been applied: " + reason + advice, problem, cause);
    }
}
