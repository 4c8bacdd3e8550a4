//! The verdicts of `highwater wait` while members fail, join and leave.

use super::Pods;

const PASSES: i32 = 0;
const TIMES_OUT: i32 = 7;

/// Asserts the exit code of `wait` for each condition and its list of pods.
fn assert_verdicts(pods: &Pods, cases: &[(&str, &[usize], i32)]) {
    for &(condition, at, exit) in cases {
        let timeout = if exit == PASSES { "60s" } else { "2s" };
        let output = pods.cli(&format!("wait {condition} --timeout {timeout}"), at);

        let printed = output.out + &output.err;
        assert_eq!(output.exit, exit, "{condition} at {at:?}: {printed}");
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn wait_ignores_a_demoted_or_dead_learner() {
    let mut pods = Pods::cluster(4).await;
    let cases: &[(_, &[_], _)] = &[
        ("--ready", &[0, 1, 2, 3], PASSES),
        ("--ready", &[3], PASSES),
        ("--members 3", &[3], PASSES),
    ];
    assert_verdicts(&pods, cases);

    assert_eq!(pods.member(&["demote", &pods.api(3)]).exit, 0);
    assert_verdicts(&pods, cases);
    assert_verdicts(&pods, &[("--members 4", &[0], TIMES_OUT)]);

    pods.take(3).kill().await;
    assert_verdicts(
        &pods,
        &[
            ("--ready", &[3, 0], PASSES),
            ("--members 3", &[3, 0], PASSES),
        ],
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn wait_needs_every_voter_for_members_and_one_ready_url_in_any_case() {
    let mut pods = Pods::cluster(3).await;
    pods.take(2).kill().await;
    // Pod 3 reports the cluster's status, but is not ready while a voter is down.
    pods.start(3);
    pods.wait_for_declined_promotion(3).await;

    assert_verdicts(
        &pods,
        &[
            ("--ready", &[2, 1, 0], PASSES),
            ("--ready", &[1], PASSES),
            ("--ready", &[3, 2, 0], PASSES),
            ("--members 3", &[0], TIMES_OUT),
            ("--members 2", &[0], TIMES_OUT),
            ("--ready", &[3], TIMES_OUT),
            ("--ready", &[3, 2], TIMES_OUT),
        ],
    );
    let error = pods.cli("wait --timeout 5s", &[3]).err;
    let reason = format!("{} is not ready: \"joining", pods.url(3));
    assert!(error.contains(&reason), "{error}");

    let replaced = pods.member(&["replace", &pods.api(2), "--with", &pods.api(3)]);
    assert_eq!(replaced.exit, 0, "{}", replaced.err);
    assert_verdicts(&pods, &[("--members 3", &[3], PASSES)]);
}
