//! A proof of leadership by one other node, where two are a majority: one message and its answer, where a round of heartbeats
//! has two of each and goes through Raft's log matching at every node.
//!
//! Time only decides who is asked. What is proved rests on an answer to a question that was sent in this round (I2, I11).

use std::future::ready;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use crate::server::types::{Leadership, NodeId};

/// After this time all are asked again: another may be quicker by now.
const TENURE: Duration = Duration::from_millis(100);
/// A witness is waited for twice as long as it took when it was chosen, and so much longer.
const GRACE: Duration = Duration::from_millis(2);

/// Who answered first when all were asked, if anybody did.
#[derive(Debug, Default)]
pub(super) struct Witness(Option<Chosen>);

#[derive(Debug, Clone, Copy)]
struct Chosen {
    node: NodeId,
    patience: Duration,
    until: Instant,
}

impl Witness {
    /// Whether one of the partners has heard of no leadership after `own`. `ask` tells the latest that a node has heard of.
    pub(super) async fn confirms<A: Future<Output = Option<Leadership>>>(
        &mut self,
        own: Leadership,
        partners: &[NodeId],
        ask: impl Fn(NodeId) -> A,
    ) -> bool {
        let confirmed = |node| {
            let heard = ask(node);
            async move { (heard.await? <= own).then_some(node) }
        };
        if let Some(chosen) = self.0
            && Instant::now() < chosen.until
            && partners.contains(&chosen.node)
            && let Ok(Some(_)) = timeout(chosen.patience, confirmed(chosen.node)).await
        {
            return true;
        }
        let begun = Instant::now();
        let all: FuturesUnordered<_> = partners.iter().copied().map(confirmed).collect();
        self.0 = all.filter_map(ready).next().await.map(|node| Chosen {
            node,
            patience: 2 * begun.elapsed() + GRACE,
            until: Instant::now() + TENURE,
        });
        self.0.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use openraft::vote::RaftLeaderId as _;
    use tokio::time::{advance, sleep};

    use super::*;

    const OWN: Option<(u64, u64)> = Some((5, 1));

    /// A node, after how many milliseconds it answers, and of which term and leader it has heard.
    type Partner = (u64, u64, Option<(u64, u64)>);

    /// Whether node 1 is confirmed in term 5, and who was asked for that. The clock is paused.
    async fn wait_for_proof(witness: &mut Witness, partners: &[Partner]) -> (bool, Vec<u64>) {
        let asked = RefCell::new(Vec::new());
        let ask = |node: NodeId| {
            asked.borrow_mut().push(node.get());
            let (_, after, heard) = *partners.iter().find(|one| one.0 == node.get()).unwrap();
            async move {
                sleep(Duration::from_millis(after)).await;
                heard.map(|(term, leader)| Leadership::new(term, leader.into()))
            }
        };
        let nodes: Vec<NodeId> = partners.iter().map(|one| one.0.into()).collect();
        let confirmed = witness
            .confirms(Leadership::new(5, 1.into()), &nodes, ask)
            .await;
        (confirmed, asked.take())
    }

    async fn having_chosen_3() -> Witness {
        let mut witness = Witness::default();
        let first = wait_for_proof(&mut witness, &[(2, 9, OWN), (3, 4, OWN)]).await;
        assert_eq!(first, (true, vec![2, 3]));
        witness
    }

    #[tokio::test(start_paused = true)]
    async fn the_quickest_is_asked_alone_until_its_time_is_over() {
        let mut witness = having_chosen_3().await;
        let now = [(2, 1, OWN), (3, 6, OWN)];

        assert_eq!(wait_for_proof(&mut witness, &now).await, (true, vec![3]));
        advance(TENURE).await;
        assert_eq!(wait_for_proof(&mut witness, &now).await, (true, vec![2, 3]));
        assert_eq!(wait_for_proof(&mut witness, &now).await, (true, vec![2]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_witness_that_hangs_is_gone_or_knows_better_is_replaced_in_the_same_round() {
        for third in [(3, 60_000, OWN), (3, 0, None), (3, 0, Some((6, 3)))] {
            let mut witness = having_chosen_3().await;
            let now = [(2, 9, OWN), third];

            assert_eq!(
                wait_for_proof(&mut witness, &now).await,
                (true, vec![3, 2, 3])
            );
            assert_eq!(wait_for_proof(&mut witness, &now).await, (true, vec![2]));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_proved_by_who_has_heard_of_a_later_leadership_also_of_the_same_term() {
        for heard in [Some((6, 1)), Some((5, 2)), None] {
            let mut witness = having_chosen_3().await;

            let (confirmed, _) =
                wait_for_proof(&mut witness, &[(2, 1, heard), (3, 1, heard)]).await;

            assert!(!confirmed, "{heard:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_witness_that_is_no_majority_with_this_node_any_more_is_not_asked() {
        let mut witness = having_chosen_3().await;

        assert_eq!(wait_for_proof(&mut witness, &[]).await, (false, vec![]));
    }
}
