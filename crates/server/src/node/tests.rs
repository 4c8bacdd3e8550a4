//! Tests that call the service of a single node directly, as a front end other than HTTP would.

use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use highwater_common::secrets::TokenSecret;
use highwater_common::sequence::{RangeCount, Scope, SequenceName, Settings, TokenLimits};
use highwater_common::wire::ProblemCode;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::engine::{Engine, EngineConfig, EngineStore};
use crate::config::{AutoCreate, Exposure, SnapshotInterval};
use crate::consensus::{self, InitialMembers, MemberAddresses};
use crate::security::PeerAuth;
use crate::service::quota::{QuotaError, Quotas};
use crate::service::{
    Alter, Caller, DryRun, Permission, RequestContext, Rounding, Service, ServiceError,
    ServiceHandle,
};
use crate::store::{DataDir, Disk, Store, TableReader};
use crate::table::{
    Changes, FeatureLevel, GrantPart, ImportPart, NamedSettings, Table, TokenChange, TokenHash,
};
use crate::tasks::Tasks;
use crate::telemetry::audit::{Audit, GrantLog};
use crate::telemetry::events::Events;
use crate::telemetry::metrics::Metrics;

/// A single node without listeners. It auto-creates sequences and writes a grant log.
struct Fixture {
    handle: ServiceHandle,
    service: Arc<Service>,
    admin: Caller,
    tables: TableReader,
    grant_log: GrantLog,
    tasks: Tasks,
    _data: DataDir,
    directory: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut data = DataDir::open(&directory.path().join("data")).unwrap();
        let addresses = MemberAddresses {
            api: "127.0.0.1:22100".parse().unwrap(),
            peer: "127.0.0.1:22101".parse().unwrap(),
        };
        let plan = InitialMembers {
            node: 1.into(),
            members: [(1.into(), addresses)].into(),
            peer_auth: PeerAuth::default(),
        };
        let identity = watch::Sender::new(data.identity().clone());
        let record = consensus::form(&mut data, &plan, &identity, drop)
            .await
            .unwrap();
        let store = Store::open(&data, FeatureLevel::LATEST).unwrap();
        let (store, _failed, _closed) = EngineStore::split(store, Disk::default());
        let grant_log = GrantLog::open(&directory.path().join("grants")).unwrap();
        let metrics = Metrics::default();
        let tasks = Tasks::default();
        let engine = Engine {
            plan: plan.clone(),
            record: record.clone(),
            dir: data.clone(),
            bootstrap_state: None,
            redial_time: Duration::ZERO,
            exposure: Exposure::Secure,
            config: EngineConfig {
                snapshot_interval: SnapshotInterval::from_entries(1_000).unwrap(),
                auto_create: AutoCreate::default().with_fallback(),
                quotas: Quotas::new(&["photos.small lease_max=2".parse().unwrap()]),
                ..EngineConfig::default()
            },
            peer_auth: PeerAuth::default(),
            metrics: metrics.clone(),
            stopping: CancellationToken::new(),
            tasks: tasks.clone(),
            audit: Audit::default(),
            events: Events::default(),
            grant_log: grant_log.clone(),
        };
        let inbound = watch::Sender::new(None);
        let (consensus, service) = engine.start(store, &inbound).await.unwrap();
        consensus::initialize(&consensus, &plan, Some(&record))
            .await
            .unwrap();

        let service = Arc::new(service);
        let secret = TokenSecret::generate();
        let (_sender, receiver) = watch::channel(Some(Arc::clone(&service)));
        let node = Arc::new(OnceLock::from(plan.node));
        let handle = ServiceHandle::new(node, receiver, metrics, Some(&secret));
        let hash = Some(TokenHash::of(secret.reveal()));
        let admin = handle.authenticate(hash, Permission::Admin, None).unwrap();
        // A linearizable read waits for the election.
        service.tokens(context(&admin)).await.unwrap();
        Self {
            handle,
            service,
            admin,
            tables: consensus.tables().clone(),
            grant_log,
            tasks,
            _data: data,
            directory,
        }
    }

    /// Creates a token that may lease up to 5 values at once from `photos*`, and authenticates it.
    async fn worker(&self) -> Caller {
        let hash = TokenHash::of("worker");
        let create = TokenChange::Create {
            name: "worker".parse().unwrap(),
            hash,
            scopes: "lease:photos*".parse::<Scope>().unwrap().into(),
            limits: TokenLimits {
                lease_max: NonZeroU32::new(5),
                ..TokenLimits::default()
            },
            now_ms: 0,
            expires_ms: None,
        };
        let created = self.service.change_tokens(context(&self.admin), create);
        created.await.unwrap();
        let caller = self
            .handle
            .authenticate(Some(hash), Permission::Token, None);
        caller.unwrap()
    }

    /// Returns the errors of a single lease and of a multi-sequence lease with this one part.
    async fn lease_errors(&self, caller: &Caller, part: GrantPart) -> [ServiceError; 2] {
        let single = self
            .service
            .lease(context(caller), part.clone(), None)
            .await;
        let many = self
            .service
            .lease_many(context(caller), part.into(), None)
            .await;
        [single.unwrap_err(), many.unwrap_err()]
    }
}

fn context(caller: &Caller) -> RequestContext<'_> {
    RequestContext::new(caller, Instant::now() + Duration::from_secs(30))
}

fn part(sequence: &str, count: u32) -> GrantPart {
    GrantPart {
        sequence: sequence.parse().unwrap(),
        count: RangeCount::constant(count),
    }
}

fn denied(scope: &str) -> ServiceError {
    ServiceError::Denied {
        token: "worker".to_owned(),
        scope: scope.to_owned(),
    }
}

#[tokio::test]
async fn service_rejects_operations_outside_the_tokens_scopes() {
    let node = Fixture::start().await;
    let worker = node.worker().await;

    let errors = node.lease_errors(&worker, part("albums", 1)).await;
    let name = "photos".parse().unwrap();
    let retired = node
        .service
        .retire(context(&worker), name, DryRun::No)
        .await;

    let lease_denied = denied("lease:albums");
    assert_eq!(errors, [lease_denied.clone(), lease_denied.at(Some(0))]);
    assert_eq!(retired.unwrap_err(), denied("admin"));
    // A permission that needs no token must not yield a caller that could then lease.
    let anonymous = node.handle.authenticate(None, Permission::Nothing, None);
    assert_eq!(anonymous.unwrap_err(), ServiceError::Unauthenticated);
    node.tasks.stop().await;
}

#[tokio::test]
async fn service_rejects_leases_over_the_token_and_prefix_quotas() {
    let node = Fixture::start().await;
    let worker = node.worker().await;

    for (sequence, count, limit) in [("photos", 6, 5), ("photos.small", 3, 2)] {
        let errors = node.lease_errors(&worker, part(sequence, count)).await;

        let requested = count.into();
        let expected = ServiceError::Quota(QuotaError::Lease { requested, limit });
        assert_eq!(errors, [expected.clone(), expected]);
    }
    node.tasks.stop().await;
}

#[tokio::test]
async fn first_mark_that_fails_reports_its_cause_with_an_unknown_outcome() {
    let node = Fixture::start().await;
    let context = context(&node.admin);
    let created = node.service.lease(context, part("photos", 1), None);
    created.await.unwrap();
    let name = || "photos".parse().unwrap();
    let retired = node.service.retire(context, name(), DryRun::No);
    retired.await.unwrap();

    let marked = node.service.set_first_mark(context, name(), 5).await;

    let error = marked.unwrap_err();
    let detail = "the sequence was created, but its mark was not set: the sequence is retired";
    assert_eq!(error.to_string(), detail);
    assert_eq!(error.kind().code, ProblemCode::PartlyApplied);
    node.tasks.stop().await;
}

#[tokio::test]
async fn change_holds_no_clone_of_the_table_during_its_commit() {
    let node = Fixture::start().await;
    let service = &node.service;
    let context = context(&node.admin);
    let name = |text: &str| text.parse::<SequenceName>().unwrap();
    let created = service.lease(context, part("photos", 1), None);
    created.await.unwrap();
    // The state machine copies the page of marks if a clone of the table exists.
    let address = || node.tables.with_table(Table::address_of_marks);
    let change = async |kind, value: u64| match kind {
        "import" => {
            let parts = vec![ImportPart {
                sequence: name("photos"),
                settings: Settings::default(),
                named: NamedSettings::default(),
                at_least: value,
            }];
            let parts = parts.try_into().unwrap();
            let imported = service.import(context, parts, Rounding::Up, DryRun::No);
            imported.await.map(drop)
        }
        "alter" => {
            let alter = Alter {
                sequence: name("photos"),
                changes: Changes {
                    max_value: Some(1_000 + value),
                    ..Changes::default()
                },
                time: None,
            };
            service.alter(context, &alter, DryRun::No).await.map(drop)
        }
        "retire" => {
            let retired = service.retire(context, name("photos"), DryRun::No);
            retired.await.map(drop)
        }
        _ => {
            let new = name(&format!("new{value}"));
            let created = service.create_above(context, new, Settings::default(), 0);
            created.await.map(drop)
        }
    };

    for kind in ["import", "alter", "retire", "create"] {
        // A background task can hold a clone during one commit, but not during all.
        let mut in_place = 0;
        for value in 1..=20 {
            let before = address();
            change(kind, value).await.unwrap();
            in_place += usize::from(address() == before);
        }

        assert!(in_place > 0, "{kind}");
    }
    node.tasks.stop().await;
}

#[tokio::test]
async fn service_counts_and_logs_every_grant() {
    let node = Fixture::start().await;
    let worker = node.worker().await;
    let context = RequestContext {
        peer: "127.0.0.1:9".parse().ok(),
        request_id: Some("r-1"),
        ..context(&worker)
    };

    let single = node.service.lease(context, part("photos", 3), None);
    single.await.unwrap();
    let many = node
        .service
        .lease_many(context, part("photos", 4).into(), None);
    many.await.unwrap();

    let format = crate::telemetry::metrics::TextFormat::OpenMetrics;
    let metrics = node.handle.metrics_text(&node.admin, format).await.unwrap();
    for line in ["highwater_grants_total 2\n", "highwater_ids_total 7\n"] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
    node.grant_log.flush().await;
    let log = std::fs::read_to_string(node.directory.path().join("grants")).unwrap();
    let requester = r#""from":"127.0.0.1:9","token":"worker","request_id":"r-1""#;
    assert_eq!(log.matches(requester).count(), 2, "{log}");
    node.tasks.stop().await;
}
