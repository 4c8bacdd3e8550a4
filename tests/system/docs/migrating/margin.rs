//! Follows the recipes with a margin, and moves running writers to Highwater and back one at a time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use super::{
    MARGIN, MARGIN_REFERENCE, Recipe, SEQUENCE_STOPPED, TAKE_TICKET, address, maria_db, mysql,
    postgres, psql, redis_cli, sections,
};
use crate::support::databases::{Database, Redis};
use crate::support::node::wait_until;

/// Starts the recipe for a source. Every command gets the definitions that precede the export.
async fn recipe(source: &str, clients: &str) -> Recipe {
    let sections = sections();
    let heading = format!("{source} with a margin");
    let text = [MARGIN, MARGIN_REFERENCE]
        .into_iter()
        .flat_map(|name| sections[name].split("\n### "))
        .find(|text| text.starts_with(&heading));
    let mut recipe = Recipe::from_text(text.unwrap().to_owned(), clients).await;
    while !recipe.commands[0].0.contains("> marks.") {
        let (command, _) = recipe.commands.remove(0);
        recipe.clients = format!("{}\n{command}", recipe.clients);
    }
    recipe
}

impl Recipe {
    fn port(&self, listener: &str) -> u16 {
        address(&self.directory.path().join("data"), listener).port()
    }

    async fn check_margin(&self) -> Result<String, String> {
        let (command, _) = self.commands.last().unwrap();
        self.shell(command).await
    }

    /// Pastes the block again after the old counter has moved. The first export must survive, and
    /// the import and the check must still succeed.
    async fn assert_second_run_keeps_the_export(&self) {
        let export = self.shell("cat marks.*").await.unwrap();

        for (command, _) in &self.commands {
            let result = self.shell(command).await;
            assert_eq!(self.shell("cat marks.*").await.unwrap(), export);
            if command.contains("sequence import") {
                result.unwrap();
            }
        }

        self.check_margin().await.unwrap();
    }

    async fn id(&self, command: &str) -> u64 {
        let id = self.shell(command).await.expect(command);
        id.trim().parse().expect(&id)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Side {
    #[default]
    Old,
    New,
    Stopped,
}

#[derive(Default)]
struct Writer {
    side: Cell<Side>,
    ids: RefCell<Vec<(Side, u64)>>,
}

impl Writer {
    /// Takes ids until it is stopped. Any failure fails the test.
    async fn run(&self, rollout: &Rollout<'_>) {
        loop {
            let side = self.side.get();
            let id = match side {
                Side::Old => rollout.recipe.id(rollout.old).await,
                Side::New => rollout.recipe.id(rollout.new).await,
                Side::Stopped => return,
            };
            self.ids.borrow_mut().push((side, id));
        }
    }

    /// Waits for 2 more ids, because the first may come from a call that is already in flight.
    async fn move_to(&self, side: Side) {
        self.side.set(side);
        let target = self.ids.borrow().len() + 2;
        wait_until("the writer has moved", async || {
            target <= self.ids.borrow().len()
        })
        .await;
    }
}

struct Rollout<'a> {
    recipe: &'a Recipe,
    /// The source's name on the page.
    source: &'a str,
    sequence: &'a str,
    /// The shell commands with which a writer takes an id from each side.
    old: &'a str,
    new: &'a str,
    /// The shell command that runs the statement `{}` on the source.
    execute: &'a str,
}

impl Rollout<'_> {
    async fn assert_no_failure_or_repeat(&self) {
        let writers: [Writer; 2] = Default::default();
        tokio::join!(writers[0].run(self), writers[1].run(self), async {
            self.move_and_roll_back(&writers).await;
            writers
                .iter()
                .for_each(|writer| writer.side.set(Side::Stopped));
        });

        let ids: Vec<_> = writers
            .iter()
            .flat_map(|writer| writer.ids.take())
            .collect();
        let distinct: BTreeSet<_> = ids.iter().map(|(_, id)| id).collect();
        assert_eq!(distinct.len(), ids.len(), "{ids:?}");
        let (side, _) = ids.iter().max_by_key(|(_, id)| id).unwrap();
        assert_eq!(*side, Side::Old, "the rollback must skip Highwater's ids");
    }

    async fn move_and_roll_back(&self, writers: &[Writer]) {
        let recipe = self.recipe;
        let sequence = self.sequence;
        writers[0].move_to(Side::Old).await;
        for (command, _) in &recipe.commands {
            recipe.shell(command).await.unwrap();
        }
        let limit = (recipe.show(sequence, "start").await - 1).to_string();

        for side in [Side::New, Side::Old] {
            for writer in writers {
                writer.move_to(side).await;
                let report = recipe.check_margin().await.unwrap();
                assert!(report.contains(&limit), "{report}");
            }
        }

        recipe.check_margin().await.unwrap();
        let statement = recipe.rollback(self.source, sequence, 1).await;
        recipe
            .shell(&self.execute.replace("{}", &statement))
            .await
            .unwrap();
        for writer in writers {
            writer.move_to(Side::Old).await;
        }
    }
}

#[tokio::test]
async fn redis_writers_move_and_check_fails_above_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let server = Redis::start(directory.path()).await;
    server.run("SET id:photos 5000").await;
    let source = "Redis";
    let clients = redis_cli(&server);

    let idle = recipe(source, &clients).await;
    idle.assert_documented_output().await;
    idle.next("id:photos").await;
    server.run("INCR id:photos").await;
    idle.assert_second_run_keeps_the_export().await;
    server.run("INCRBY id:photos 1000000").await;
    let error = idle.check_margin().await.unwrap_err();
    assert!(error.contains("above the limit"), "{error}");

    let recipe = &recipe(source, &clients).await;
    let port = recipe.port("redis");
    let rollout = Rollout {
        recipe,
        source,
        sequence: "id:photos",
        old: "redis-cli INCR id:photos",
        new: &format!("redis-cli -u redis://127.0.0.1:{port} INCR id:photos"),
        execute: "redis-cli {}",
    };
    rollout.assert_no_failure_or_repeat().await;
}

/// Starts the recipe for PostgreSQL, with a plan in which `blocks` changes its increment to 1.
async fn planned_shop(server: &Database) -> Recipe {
    let schema = "CREATE TABLE orders (id serial PRIMARY KEY);
        CREATE SEQUENCE pooled START 7 INCREMENT 30; CREATE SEQUENCE blocks INCREMENT 30";
    server.recreate("shop", schema).await;
    let plan = include_str!("../../../../examples/migrate/plan.sql");
    let edit = "UPDATE highwater.plan SET increment = 1 WHERE sequence = 'blocks'";
    server.run("shop", &format!("{plan}{edit}")).await;
    recipe("PostgreSQL", &psql(server)).await
}

#[tokio::test]
async fn postgres_writers_move_and_cap_keeps_blocks_within_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;

    let idle = planned_shop(&server).await;
    idle.assert_documented_output().await;
    let insert = "INSERT INTO orders SELECT FROM generate_series(1, 10)";
    server.run("shop", insert).await;
    idle.assert_second_run_keeps_the_export().await;
    let repeat = "highwater sequence check --margin now.csv --json > margins.json &&
        psql -Xq shop -f cap.sql";
    idle.shell(repeat).await.unwrap();
    for name in ["pooled", "blocks"] {
        let exhaust = format!("SELECT max(nextval('{name}')) FROM generate_series(1, 40000)");
        let error = server.session("shop").finish(&exhaust).await.unwrap_err();
        assert!(error.contains(SEQUENCE_STOPPED), "{error}");
        let end = format!("psql -XAt shop -c 'SELECT last_value + 29 FROM {name}'");
        assert!(idle.id(&end).await < idle.next(name).await, "{name}");
    }
    let id = idle.next("orders_id_seq").await;
    let stop = format!("INSERT INTO orders VALUES ({id}); CALL highwater.read_marks(stop => true)");
    server.run("shop", &stop).await;
    idle.check_margin().await.unwrap();
    let granted = idle.next("blocks").await;
    let statement = idle.rollback("PostgreSQL", "blocks", 30).await;
    let statement = statement.replace("orders_id_seq", "blocks");
    server.run("shop", &statement).await;
    let first_of_block = "psql -XAt shop -c \"SELECT nextval('blocks') - 29\"";
    assert!(granted < idle.id(first_of_block).await);
    let error = idle
        .shell("echo {} > margins.json; psql -Xq shop -f cap.sql")
        .await;
    assert!(error.unwrap_err().contains("has no limit for"));

    let recipe = &planned_shop(&server).await;
    // On a busy machine, a writer's commit can outlast the script's timeout.
    recipe
        .shell("sed -i /lock_timeout/d cap.sql")
        .await
        .unwrap();
    let port = recipe.port("postgres");
    let insert =
        |id| format!("psql -XqAt shop -c \"INSERT INTO orders VALUES ({id}) RETURNING id\"");
    let lease =
        format!("$(psql -XAt -h 127.0.0.1 -p {port} -c \"SELECT nextval('orders_id_seq')\")");
    let rollout = Rollout {
        recipe,
        source: "PostgreSQL",
        sequence: "orders_id_seq",
        old: &insert("DEFAULT"),
        new: &insert(&lease),
        execute: "psql -Xq shop -c '{}'",
    };
    rollout.assert_no_failure_or_repeat().await;
    server.stop_postgres().await;
}

#[tokio::test]
async fn smallserial_gets_the_hinted_margin_and_neither_repeats_nor_overflows() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    let schema = "CREATE TABLE orders (id serial PRIMARY KEY);
        CREATE TABLE tags (id smallserial PRIMARY KEY);
        INSERT INTO tags SELECT FROM generate_series(1, 767);
        CREATE SEQUENCE used_up AS smallint START 32766";
    server.recreate("shop", schema).await;
    let plan = include_str!("../../../../examples/migrate/plan.sql");
    server.run("shop", plan).await;
    let recipe = recipe("PostgreSQL", &psql(&server)).await;
    let [(export, _), (import, _), rest @ ..] = &recipe.commands[..] else {
        panic!("{:?}", recipe.commands);
    };

    recipe.shell(export).await.unwrap();
    let mut import = import.clone();
    for flag in ["--margin-for", "--skip"] {
        let error = recipe.shell(&import).await.unwrap_err();
        recipe.assert_nothing_imported().await;
        let (_, advice) = error.split_once(&format!("add {flag} ")).expect(&error);
        let (value, _) = advice.split_once(' ').unwrap();
        import = format!("{import} {flag} {value}");
    }
    recipe.shell(&import).await.unwrap();
    let unplan = "DELETE FROM highwater.plan WHERE sequence = 'used_up'";
    server.run("shop", unplan).await;
    for (command, _) in rest {
        recipe.shell(command).await.unwrap();
    }

    // Both counters hand out all their ids. The primary key would reject a repeat or an overflow.
    let old = "INSERT INTO tags SELECT FROM generate_series(1, 16000)";
    server.run("shop", old).await;
    let new = "highwater next tags_id_seq 16000 | psql -Xq shop -c 'COPY tags FROM STDIN'";
    recipe.shell(new).await.unwrap();
    let count = server.run("shop", "SELECT count(*) FROM tags").await;
    assert_eq!(count, "32767");
    let error = server.session("shop").finish(old).await.unwrap_err();
    assert!(error.contains(SEQUENCE_STOPPED), "{error}");
    let error = recipe.shell("highwater next tags_id_seq").await;
    assert!(error.unwrap_err().contains("exhausted"));
    recipe.check_margin().await.unwrap();
    assert!(recipe.next("orders_id_seq").await > 1_000_000);
    server.stop_postgres().await;
}

#[tokio::test]
async fn ticket_writers_move_and_cap_holds() {
    let directory = tempfile::tempdir().unwrap();
    let server = maria_db(directory.path(), "tickets").await;
    let source = "Ticket tables";
    let clients = mysql(&[&server.socket]);
    let start = async |engine: &str| {
        let schema = format!(
            "CREATE TABLE Tickets64 (id bigint AUTO_INCREMENT PRIMARY KEY, stub char(1) UNIQUE)
             ENGINE={engine} AUTO_INCREMENT=5000"
        );
        server.recreate("tickets", &schema).await;
        recipe(source, &clients).await
    };
    let old = &format!("mysql tickets -BNe \"{TAKE_TICKET}\"");

    for engine in ["InnoDB", "MyISAM"] {
        let idle = start(engine).await;
        idle.assert_documented_output().await;
        idle.assert_second_run_keeps_the_export().await;
        server
            .run("tickets", "ALTER TABLE Tickets64 AUTO_INCREMENT = 1005000")
            .await;
        assert_eq!(idle.id(old).await + 1, idle.next("Tickets64").await);
        let error = idle.shell(old).await.unwrap_err();
        assert!(error.contains("lease the id from Highwater"), "{error}");
    }

    // On InnoDB, concurrent tickets can deadlock even without a migration.
    let recipe = &start("MyISAM").await;
    let port = recipe.port("mysql");
    let rollout = Rollout {
        recipe,
        source,
        sequence: "Tickets64",
        old,
        new: &format!("mysql -h 127.0.0.1 -P {port} tickets -BNe \"{TAKE_TICKET}\""),
        execute: "mysql tickets -e '{}'",
    };
    rollout.assert_no_failure_or_repeat().await;
}

#[tokio::test]
async fn leaf_writers_move_and_cap_holds() {
    let directory = tempfile::tempdir().unwrap();
    let server = maria_db(directory.path(), "leaf").await;
    let source = "Leaf";
    let clients = mysql(&[&server.socket]);
    let schema =
        "CREATE TABLE leaf_alloc (biz_tag varchar(128) PRIMARY KEY, max_id bigint, step int);
        INSERT INTO leaf_alloc VALUES ('order', 5000, 10)";
    // Reserves a segment as a Leaf server does, and prints its first id.
    let old = "mysql leaf -BNe 'BEGIN; UPDATE leaf_alloc SET max_id = max_id + step;
        SELECT max_id - step FROM leaf_alloc; COMMIT'";

    server.recreate("leaf", schema).await;
    let idle = recipe(source, &clients).await;
    idle.assert_documented_output().await;
    idle.shell(old).await.unwrap();
    idle.assert_second_run_keeps_the_export().await;
    server
        .run("leaf", "UPDATE leaf_alloc SET max_id = 1005000")
        .await;
    let error = idle.shell(old).await.unwrap_err();
    assert!(error.contains("CONSTRAINT `cap` failed"), "{error}");

    server.recreate("leaf", schema).await;
    let recipe = &recipe(source, &clients).await;
    let port = recipe.port("leaf");
    let rollout = Rollout {
        recipe,
        source,
        sequence: "order",
        old,
        new: &format!("curl -fsS http://127.0.0.1:{port}/api/segment/get/order"),
        execute: "mysql leaf -e \"{}\"",
    };
    rollout.assert_no_failure_or_repeat().await;
}

#[tokio::test]
async fn snowflake_margin_ends_at_its_deadline_and_the_counter_converts() {
    const IMPORTED_AT: u64 = 1_700_000_000;
    const DEADLINE: u64 = IMPORTED_AT + 7 * 86_400;
    let recipe = recipe("Snowflake", "date() { cat seconds; }").await;
    let set_clock = |seconds: u64| {
        std::fs::write(recipe.directory.path().join("seconds"), seconds.to_string()).unwrap();
    };
    set_clock(IMPORTED_AT);

    recipe.assert_documented_output().await;

    let first = recipe.next("events").await;
    assert_eq!((first >> 22) + 1_288_834_974_657, DEADLINE * 1_000);
    set_clock(DEADLINE - 1);
    recipe.assert_second_run_keeps_the_export().await;
    set_clock(DEADLINE + 1);
    recipe.check_margin().await.unwrap_err();
    recipe
        .shell("highwater sequence alter events --time snowflake")
        .await
        .unwrap();
    assert!(first >> 22 < recipe.next("events").await >> 22);
}
