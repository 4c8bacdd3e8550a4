//! The retry loop: sends a request to one node after another until it succeeds, is rejected, or
//! reaches its deadline.
//!
//! Every client operation passes through `Client::call`. It runs the cluster check if one is due,
//! picks nodes in the order that `nodes` gives, starts attempts at the times that `hedging` allows,
//! and lets `response` classify their results.
//!
//! Invariants:
//! - No attempt is cancelled to make room for another, so a response before the deadline is used.
//! - A call never reports that it changed nothing if one of its attempts may have made the change.
//!   One attempt can find the effect of another, so such a response waits for the others, for as
//!   long as `stragglers` allows.

mod failed_attempts;
mod majority_view;
pub(crate) mod retries;
mod stragglers;

use std::time::Duration;

use highwater_common::wire::{Problem, ProblemCode};
use reqwest::header::HeaderValue;
use tokio::time::{Instant, sleep_until};

use self::failed_attempts::{AttemptTime, FailedAttempts, is_timeout};
use self::stragglers::RoundTrip;
use crate::attempt::hedging::InFlight;
use crate::attempt::request::{Effect, Request};
use crate::attempt::response::{AttemptOutcome, ChangeStatus, SuccessResponse};
use crate::attempt::{ATTEMPT_TIME_MIN, Attempt, UNAUTHENTICATED};
use crate::client::Client;
use crate::client::state::Shared;
use crate::cluster::nodes::{Candidate, NodeList, Rotation};
use crate::types::LOG_TARGET;
use crate::types::error::{ClientError, Setback, SetbackReason};
use crate::types::node_url::NodeUrl;

/// The time that is enough for a healthy node, however long the deadline is.
const AMPLE_TIME: Duration = Duration::from_millis(500);

type CallResult = Result<SuccessResponse, ClientError>;

/// The state of one call.
struct Call<'a> {
    client: &'a Client,
    request: &'a Request,
    deadline: Instant,
    rotation: Rotation<'a>,
    in_flight: InFlight<'a, Finished<'a>>,
    /// The number of attempts that have started.
    attempts: u32,
    /// The node of the newest attempt, until that attempt ends or is hedged.
    awaited: Option<Candidate<'a>>,
    /// The first node, if it replaces the one that served the last call.
    chosen_by_dns: Option<&'a NodeUrl>,
    /// The time before which the client's retry limiter allows no attempt.
    paced_until: Instant,
    failed_attempts: FailedAttempts,
    /// Once there is one, no further attempt starts.
    no_change: Option<NoChange<'a>>,
}

/// An attempt that has ended.
struct Finished<'a> {
    candidate: Candidate<'a>,
    authorization: Option<HeaderValue>,
    sent: Instant,
    time: AttemptTime,
    outcome: AttemptOutcome,
}

/// A final response which states that its attempt changed nothing.
enum NoChange<'a> {
    Rejected(Candidate<'a>, Box<Problem>),
    /// The cluster was already in the requested state.
    NotNeeded(Box<SuccessResponse>),
}

impl Client {
    pub(crate) async fn call(&self, request: Request) -> CallResult {
        let began = request.began.unwrap_or_else(Instant::now);
        let deadline = began + self.deadline;
        let shared = self.shared();
        if shared.check.is_due() {
            Box::pin(self.check_cluster(deadline)).await?;
        }
        let known = shared.nodes.usable();
        let chosen_by_dns = self.first_node_by_dns(&known);
        let mut call = Call {
            client: self,
            request: &request,
            deadline,
            rotation: shared.nodes.rotation(&known, chosen_by_dns),
            in_flight: InFlight::new(self.deadline),
            attempts: 0,
            awaited: None,
            chosen_by_dns,
            paced_until: began,
            failed_attempts: FailedAttempts::default(),
            no_change: None,
        };
        call.run().await
    }

    /// Returns the node to which DNS points, unless a call would start there anyway. The client
    /// then leaves the old cluster after a switch.
    fn first_node_by_dns<'a>(&self, known: &'a NodeList) -> Option<&'a NodeUrl> {
        let Shared {
            nodes, resolver, ..
        } = self.shared();
        let is_confirmed =
            |node: &&NodeUrl| resolver.has_late_confirmation(node) && nodes.is_configured(node);
        let first = nodes.preferred(known);
        let chosen = match known.iter().find(is_confirmed) {
            Some(confirmed) => confirmed,
            None if resolver.has_failed(first.host()) && !nodes.is_configured(first) => {
                known.iter().find(|node| resolver.take_turn(node.host()))?
            }
            None => return None,
        };
        (chosen != first).then_some(chosen)
    }
}

impl<'a> Call<'a> {
    async fn run(&mut self) -> CallResult {
        loop {
            let finished = match self.next_start() {
                Some(start) => self.in_flight.next_result_before(start).await,
                None if self.in_flight.is_empty() => return self.conclude(),
                None => Some(self.in_flight.next_result().await),
            };
            let Some(finished) = finished else {
                self.start_attempt();
                continue;
            };
            let sent = finished.sent;
            if let Some(result) = self.handle(finished).await {
                return result;
            }
            if self.no_change.is_some() {
                let received = Instant::now();
                return self.wait_for_others(RoundTrip { sent, received }).await;
            }
        }
    }

    /// Ends a call after an attempt has changed nothing. Another one may still succeed.
    async fn wait_for_others(&mut self, response: RoundTrip) -> CallResult {
        let client = self.client;
        while let Some(oldest) = self.in_flight.oldest() {
            let may_be_own_effect = self.may_be_own_effect();
            let give_up = async {
                if may_be_own_effect {
                    Box::pin(client.wait_while_healthy(oldest.node)).await;
                } else {
                    sleep_until(response.end_of_grace(oldest)).await;
                }
            };
            let finished = tokio::select! {
                biased;
                finished = self.in_flight.next_result() => finished,
                () = give_up => break,
            };
            if let Some(result) = self.handle(finished).await {
                return result;
            }
        }
        self.conclude()
    }

    /// Returns whether an attempt found the state that a successful one leaves. Only a missing
    /// response can then show that this call made the change.
    fn may_be_own_effect(&self) -> bool {
        match &self.no_change {
            Some(NoChange::NotNeeded(_)) => true,
            Some(NoChange::Rejected(_, problem)) => self.request.is_duplicate_rejection(problem),
            None => false,
        }
    }

    /// Returns the node that can be tried soonest. One without an attempt in flight wins a tie.
    fn next_candidate(&self, now: Instant) -> Candidate<'a> {
        self.rotation.next_by(|node| {
            (
                self.due_time(node, now),
                self.in_flight.has_attempt_at(node.url),
            )
        })
    }

    fn due_time(&self, node: &Candidate<'a>, now: Instant) -> Instant {
        self.in_flight
            .next_start(node.url, node.not_before.max(now))
    }

    /// Returns whether an attempt without a result may have changed the cluster.
    fn may_have_changed(&self) -> bool {
        self.request.effect != Effect::None
            && (self.failed_attempts.has_unknown() || !self.in_flight.is_empty())
    }

    /// Returns the time of the next attempt, or `None` if the call may not start one.
    fn next_start(&self) -> Option<Instant> {
        let now = Instant::now();
        if self.attempts == 0 {
            return (now < self.deadline - ATTEMPT_TIME_MIN).then_some(now);
        }
        if !self.request.is_retried || self.no_change.is_some() {
            return None;
        }
        if self.request.effect == Effect::Repeated && self.may_have_changed() {
            return None;
        }
        let is_hedge = !self.in_flight.is_empty();
        if is_hedge && self.request.is_long_running && !self.rotation.has_others() {
            return None;
        }
        let latest = self.deadline - ATTEMPT_TIME_MIN.max(self.enough_time() / 5);
        let start = self.due_time(&self.next_candidate(now), now);
        (start < latest).then(|| start.max(self.paced_until).min(latest))
    }

    /// Returns the time in which a healthy node can respond.
    fn enough_time(&self) -> Duration {
        (self.client.deadline / 10).clamp(ATTEMPT_TIME_MIN, AMPLE_TIME)
    }

    fn start_attempt(&mut self) {
        let client = self.client;
        let shared = client.shared();
        let sent = Instant::now();
        let candidate = self.next_candidate(sent);
        if let Some(silent) = self.awaited.take() {
            self.avoid(silent);
            self.rotation.prefer(candidate);
        }
        if let Some(oldest) = self.in_flight.oldest() {
            tracing::debug!(
                target: LOG_TARGET,
                path = %self.request.path,
                node = %candidate.url,
                silent = %oldest.node,
                silent_for = ?(sent - oldest.at),
                earlier_attempts = self.attempts,
                "hedging a request"
            );
        }
        self.rotation.record_start(candidate);
        self.awaited = Some(candidate);
        self.attempts += 1;
        let time = if self.deadline < Instant::now() + 2 * self.enough_time() {
            AttemptTime::NearDeadline
        } else {
            AttemptTime::Enough
        };
        let request = self.request;
        let authorization = shared.credentials.authorization();
        let kind = self.in_flight.next_kind();
        let deadline = self.deadline;
        let failed = self.failed_nodes(sent);
        self.in_flight.start(candidate.url, async move {
            let cluster = client.own_cluster();
            let attempt = Attempt {
                request,
                node: candidate.url,
                cluster: cluster.as_deref(),
                authorization,
                kind,
                deadline,
            };
            let outcome = match client.check_node(&attempt).await {
                Ok(()) => {
                    let sent = client.send_to_own_cluster(&attempt, &failed);
                    sent.await
                }
                Err(reason) => AttemptOutcome::NotApplied {
                    reason,
                    retry_after: None,
                },
            };
            Finished {
                candidate,
                authorization: attempt.authorization,
                sent,
                time,
                outcome,
            }
        });
    }

    /// Returns the nodes at which an attempt has failed, or is still unanswered in the second half
    /// of the deadline.
    fn failed_nodes(&self, now: Instant) -> Vec<&'a NodeUrl> {
        let is_late = now + self.client.deadline / 2 > self.deadline;
        let failed = (self.rotation.candidates())
            .filter(|node| node.is_retry() || (is_late && self.in_flight.has_attempt_at(node.url)));
        failed.map(|node| node.url).collect()
    }

    /// Makes later attempts try another address of the host first.
    fn avoid(&self, silent: Candidate<'a>) {
        let shared = self.client.shared();
        shared.resolver.rotate(silent.url.host());
        let timeout = silent.setback(SetbackReason::Elapsed);
        shared.report_retry(self.failed_attempts.cause().or(Some(&timeout)));
    }

    /// Returns the result of the call if the attempt decides it.
    async fn handle(&mut self, finished: Finished<'a>) -> Option<CallResult> {
        let candidate = finished.candidate;
        let shared = self.client.shared();
        let awaited = self.awaited.take_if(|awaited| awaited.url == candidate.url);
        if let Some(setback) = finished.outcome.setback(candidate) {
            if awaited.is_some() && is_timeout(&setback) {
                shared.resolver.rotate(candidate.url.host());
            }
            if let Some(last_error) = self.request.last_error() {
                last_error.record(&setback);
            }
        }
        let sent_token = finished.authorization.as_ref();
        match finished.outcome {
            AttemptOutcome::Success(response) => self.handle_success(candidate, response),
            AttemptOutcome::Rejected(problem)
                if problem.status == UNAUTHENTICATED
                    && shared.credentials.reload(sent_token, self.deadline).await =>
            {
                None
            }
            // The node that served the last call may still accept the token.
            AttemptOutcome::Rejected(problem)
                if problem.status == UNAUTHENTICATED
                    && self.chosen_by_dns == Some(candidate.url)
                    && !candidate.is_retry() =>
            {
                let setback = candidate.setback(SetbackReason::Problem(problem));
                self.failed_attempts.record(setback, finished.time);
                self.back_off(candidate, None);
                None
            }
            AttemptOutcome::Rejected(problem) => self.handle_rejection(candidate, problem),
            AttemptOutcome::NotApplied {
                reason: SetbackReason::Problem(problem),
                ..
            } if self.should_shrink_for_rate(candidate, &problem) => {
                Some(Err(ClientError::Refused { problem }))
            }
            AttemptOutcome::NotApplied {
                reason,
                retry_after,
            } => {
                let setback = candidate.setback(reason);
                self.failed_attempts.record(setback, finished.time);
                self.back_off(candidate, retry_after);
                None
            }
            AttemptOutcome::Unknown {
                reason,
                retry_after,
            } => {
                let setback = candidate.setback(reason);
                self.failed_attempts.record_unknown(setback, finished.time);
                self.back_off(candidate, retry_after);
                None
            }
        }
    }

    fn handle_success(
        &mut self,
        candidate: Candidate<'a>,
        response: SuccessResponse,
    ) -> Option<CallResult> {
        self.rotation.prefer(candidate);
        if !self.request.reports_no_change(&response) {
            return Some(Ok(response));
        }
        let response = response.with_change(ChangeStatus::NotNeeded);
        if self.request.effect == Effect::None {
            return Some(Ok(response));
        }
        self.no_change = Some(NoChange::NotNeeded(Box::new(response)));
        None
    }

    fn handle_rejection(
        &mut self,
        candidate: Candidate<'a>,
        problem: Box<Problem>,
    ) -> Option<CallResult> {
        self.rotation.prefer(candidate);
        if self.request.effect == Effect::None {
            return Some(Err(ClientError::Refused { problem }));
        }
        // The other attempts are too large as well, and the handle needs the time for a smaller
        // lease.
        if self.request.is_too_large(&problem) {
            return Some(Err(ClientError::Refused { problem }));
        }
        self.no_change
            .get_or_insert(NoChange::Rejected(candidate, problem));
        None
    }

    fn should_shrink_for_rate(&self, candidate: Candidate<'a>, problem: &Problem) -> bool {
        // Another attempt may have used up the quota, and its range may still arrive.
        if self.may_have_changed() {
            return false;
        }
        self.request.should_shrink_for_rate(problem, candidate)
    }

    fn back_off(&mut self, candidate: Candidate<'a>, retry_after: Option<Duration>) {
        let shared = self.client.shared();
        self.rotation.record_failure(candidate, retry_after);
        self.paced_until = shared.retries.reserve(Instant::now());
        if self.next_start().is_some() {
            shared.report_retry(self.failed_attempts.cause());
        }
    }

    /// Returns the result of a call in which no attempt has reported a change.
    fn conclude(&mut self) -> CallResult {
        let may_have_changed = self.may_have_changed();
        match self.no_change.take() {
            Some(NoChange::NotNeeded(response)) if may_have_changed => {
                Ok(response.with_change(ChangeStatus::Uncertain))
            }
            Some(NoChange::NotNeeded(response)) => Ok(*response),
            Some(NoChange::Rejected(candidate, problem)) if may_have_changed => {
                Err(self.unknown_outcome(candidate.setback(SetbackReason::Problem(problem))))
            }
            Some(NoChange::Rejected(_, problem)) => Err(ClientError::Refused { problem }),
            None => {
                self.client.shared().check.repeat_if_provisional();
                Err(self.timeout_error())
            }
        }
    }

    fn timeout_error(&self) -> ClientError {
        if self.request.effect != Effect::None
            && let Some(cause) = self.failed_attempts.unknown_cause()
        {
            return self.unknown_outcome(Box::new(cause.clone()));
        }
        let last = match self.failed_attempts.cause() {
            Some(cause) => Box::new(cause.clone()),
            None => {
                let node = self.rotation.next().url.clone();
                Box::new(self.client.setback_without_response(node))
            }
        };
        ClientError::Unavailable {
            deadline: self.client.deadline,
            attempts: self.attempts,
            last,
        }
    }

    fn unknown_outcome(&self, last: Box<Setback>) -> ClientError {
        let way_out = self.request.effect.advice();
        ClientError::Unknown { last, way_out }
    }
}

impl AttemptOutcome {
    /// Returns the failure of an attempt at this node, or `None` for a success.
    pub(crate) fn setback(&self, candidate: Candidate<'_>) -> Option<Box<Setback>> {
        let reason = match self {
            Self::Success(_) => return None,
            Self::Rejected(problem) => SetbackReason::Problem(problem.clone()),
            Self::NotApplied { reason, .. } | Self::Unknown { reason, .. } => reason.clone(),
        };
        Some(candidate.setback(reason))
    }
}

impl Request {
    /// Returns whether a smaller lease, or none, is better than waiting for a rate quota. That is
    /// the case if this request is optional or needs more than one second's quota, or if other workers
    /// used up the quota while it waited.
    pub(crate) fn should_shrink_for_rate(
        &self,
        problem: &Problem,
        candidate: Candidate<'_>,
    ) -> bool {
        if self.is_optional() {
            return problem.code == ProblemCode::Quota.name();
        }
        let Some(rate) = problem.ids_per_second else {
            return false;
        };
        let Some(count) = self.shrinkable_count() else {
            return false;
        };
        rate < u64::from(count.get()) || candidate.is_retry()
    }
}
