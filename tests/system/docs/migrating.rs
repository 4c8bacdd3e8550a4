//! Runs the recipes of docs/guide/migrate.md and docs/reference/import.md, as the pages print them,
//! against real databases.

mod margin;
mod misread_dumps;

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

use crate::support::cluster::rounds;
use crate::support::databases::{Database, Redis, Writer, maria_db, postgres};
use crate::support::examples::{console_examples, matches, read_section};
use crate::support::manual::read_page;
use crate::support::node::{Node, run_to_exit, serve_args, wait_until_ready, with_args};
use crate::support::protocols::address;

const TICKETS: &str = "MySQL ticket table";
const AUTO_INCREMENT: &str = "AUTO_INCREMENT with a pause";
/// The tests in `tests/system/mysql` run this recipe.
const BANDS: &str = "MySQL AUTO_INCREMENT column";
const DUMP: &str = "Import a dump";
const TENANTS: &str = "Counter rows per tenant";
const SHORT_DECIMALS: &str = "Decimal keys without trailing zeros";
const LEAF: &str = "Leaf";
const TINY_ID: &str = "TinyId";
const SNOWFLAKE: &str = "Snowflake generators";
const REDIS: &str = "Redis INCR";
const SEQUENCES: &str = "PostgreSQL sequences";
const MARGIN: &str = "Migrate without stopping writers";
const MARGIN_REFERENCE: &str = "Margins";
const APPLICATION: &str = "Highest stored ids";

/// Each listener and its port on the page. The tests use free ports instead.
const LISTENERS: [(&str, u16); 5] = [
    ("redis", 7379),
    ("mysql", 7306),
    ("postgres", 7432),
    ("leaf", 7080),
    ("tinyid", 7999),
];

/// Concurrent writers per database server.
const WRITERS: usize = 8;

/// Returns how many times each recipe runs under load.
fn cutovers() -> u64 {
    rounds("HIGHWATER_TEST_CUTOVERS", 1)
}

/// Returns the sections of both pages that have commands, by heading.
fn sections() -> BTreeMap<String, String> {
    let pages = ["docs/guide/migrate.md", "docs/reference/import.md"].map(read_page);
    let sections = pages.into_iter().flat_map(|page| page.split("\n## "));
    let sections = sections.filter_map(|section| {
        let (heading, text) = section.split_once('\n')?;
        (!console_examples(text).is_empty()).then(|| (heading.to_owned(), text.to_owned()))
    });
    sections.collect()
}

/// One section's commands, with a new node and a directory that holds the scripts that it links to.
struct Recipe {
    /// Each command and its documented output.
    commands: Vec<(String, String)>,
    /// Shell code that points `mysql` or `psql` at the test's servers.
    clients: String,
    url: String,
    _node: Node,
    directory: TempDir,
}

impl Recipe {
    async fn start(heading: &str, clients: &str) -> Self {
        Self::from_text(sections().remove(heading).unwrap(), clients).await
    }

    async fn from_text(text: String, clients: &str) -> Self {
        Self::with_flags(text, clients, &[]).await
    }

    async fn with_flags(mut text: String, clients: &str, node_flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/migrate");
        for link in text.split("](../../examples/migrate/").skip(1) {
            let (name, _) = link.split_once(')').unwrap();
            fs::copy(scripts.join(name), directory.path().join(name)).unwrap();
        }
        let data = directory.path().join("data");
        let flags = LISTENERS.map(|(listener, _)| format!("--{listener}-listen=127.0.0.1:0"));
        let mut arguments = with_args(serve_args(&data), &flags.each_ref().map(String::as_str));
        arguments = with_args(arguments, node_flags);
        if let Some(option) = text.split('`').find(|span| span.starts_with("--leaf-")) {
            arguments = with_args(arguments, &option.split(' ').collect::<Vec<_>>());
        }
        let node = Node::start(&directory.path().join("node.log"), arguments);
        let url = wait_until_ready(&data).await;
        for (listener, documented) in LISTENERS {
            let port = address(&data, listener).port();
            for host in ["127.0.0.1:", "127.0.0.1 -P "] {
                text = text.replace(&format!("{host}{documented}"), &format!("{host}{port}"));
            }
        }
        Self {
            commands: console_examples(&text),
            clients: clients.to_owned(),
            url,
            _node: node,
            directory,
        }
    }

    /// Returns what a terminal would show, as an error if the exit code is not 0.
    async fn shell(&self, command: &str) -> Result<String, String> {
        let binary = env!("CARGO_BIN_EXE_highwater");
        let clients = &self.clients;
        let script =
            format!("exec 2>&1\nhighwater() {{ '{binary}' \"$@\"; }}\n{clients}\n{command}");
        let mut shell = Command::new("sh");
        shell.env_clear().env("PATH", env::var_os("PATH").unwrap());
        shell.args(["-c", &script]).env("HIGHWATER_URL", &self.url);
        shell.env("no_proxy", "127.0.0.1");
        shell.current_dir(self.directory.path()).kill_on_drop(true);
        let output = run_to_exit(shell).await;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    async fn assert_documented_output(&self) {
        for (command, output) in &self.commands {
            let printed = self.shell(command).await.expect(command);
            assert!(matches(&printed, output), "{command} printed:\n{printed}");
        }
    }

    /// Runs step 0 (the rehearsal) or step 1 (stop, export and import). Each step ends with an
    /// import.
    async fn step(&self, step: usize) -> Result<(), String> {
        let mut steps =
            (self.commands).split_inclusive(|(command, _)| command.contains("sequence import"));
        for (command, _) in steps.nth(step).unwrap() {
            self.shell(command).await?;
        }
        Ok(())
    }

    async fn rehearse(&self) -> Result<(), String> {
        self.step(0).await
    }

    async fn cut_over(&self) -> Result<(), String> {
        self.step(1).await
    }

    /// Leases one id.
    async fn next(&self, sequence: &str) -> u64 {
        let id = self.shell(&format!("highwater next {sequence}")).await;
        id.unwrap().trim().parse().unwrap()
    }

    /// Returns a number from `sequence show`.
    async fn show(&self, sequence: &str, field: &str) -> u64 {
        let command = format!("highwater sequence show {sequence} --json");
        let shown: Value = serde_json::from_str(&self.shell(&command).await.unwrap()).unwrap();
        shown[field].to_string().trim_matches('"').parse().unwrap()
    }

    /// Retires the sequence, and returns the page's statement for an old counter with this increment.
    async fn rollback(&self, source: &str, sequence: &str, increment: u64) -> String {
        let retire = format!("highwater sequence retire {sequence}");
        self.shell(&retire).await.unwrap();
        let section = read_section("docs/reference/import.md", "Roll back");
        assert!(section.contains("plus the old counter's increment"));
        let next = self.show(sequence, "next").await + increment;
        let (_, row) = section.split_once(&format!("| {source} | `")).unwrap();
        let (statement, _) = row.split_once('`').unwrap();
        statement.replace("NEXT", &next.to_string())
    }

    async fn assert_nothing_imported(&self) {
        let list = self.shell("highwater sequence list --json").await.unwrap();
        assert!(list.contains("\"sequences\":[]"), "{list}");
    }

    /// Migrates while the writers run. Each must be stopped by `error`, and Highwater must continue
    /// above all their ids.
    async fn assert_safe_under_load(&self, sequence: &str, writers: Vec<Writer>, error: &str) {
        for writer in &writers {
            writer.wait_until_running().await;
        }
        self.rehearse().await.unwrap();
        self.assert_nothing_imported().await;
        self.cut_over().await.unwrap();

        let next = self.next(sequence).await;
        for writer in writers {
            let highest = writer.wait_until_stopped_by(error).await;
            assert!(
                highest < next,
                "Highwater granted {next}, but a writer received {highest}"
            );
        }
    }
}

async fn writers(servers: &[&Database], database: &str, sql: &str) -> Vec<Writer> {
    let mut writers = Vec::new();
    for server in servers {
        for _ in 0..WRITERS {
            writers.push(server.writer(database, sql).await);
        }
    }
    writers
}

/// Defines `mysql`: `-h 127.0.0.1` connects to Highwater, `-h tickets2` to the last socket, and
/// everything else to the first, as does `mysqldump`.
fn mysql(sockets: &[&Path]) -> String {
    let client = "command mariadb --no-defaults --user=root --socket";
    let (first, last) = (sockets[0].display(), sockets[sockets.len() - 1].display());
    format!(
        "mysql() {{ case \"$1 $2\" in
           '-h 127.0.0.1') command mariadb --no-defaults \"$@\";;
           '-h tickets1') shift 2; {client}={first} \"$@\";;
           '-h tickets2') shift 2; {client}={last} \"$@\";;
           *) {client}={first} \"$@\";;
         esac; }}
         mysqldump() {{ mariadb-dump --no-defaults --user=root --socket={first} \"$@\"; }}"
    )
}

fn psql(server: &Database) -> String {
    format!("export PGHOST={} PGUSER=postgres", server.socket.display())
}

#[test]
fn every_recipe_is_tested() {
    let found: Vec<String> = sections().into_keys().collect();

    assert_eq!(
        found,
        [
            AUTO_INCREMENT,
            TENANTS,
            SHORT_DECIMALS,
            APPLICATION,
            DUMP,
            LEAF,
            MARGIN_REFERENCE,
            MARGIN,
            BANDS,
            TICKETS,
            SEQUENCES,
            REDIS,
            SNOWFLAKE,
            TINY_ID
        ]
    );
}

#[test]
fn recipes_use_the_documented_listeners() {
    let page = read_page("docs/guide/migrate.md");
    let sections = sections();

    for (heading, (listener, port)) in [REDIS, TICKETS, SEQUENCES, LEAF, TINY_ID]
        .into_iter()
        .zip(LISTENERS)
    {
        let (last_command, _) = console_examples(&sections[heading]).pop().unwrap();
        assert!(last_command.contains(&port.to_string()), "{last_command}");
        assert!(page.contains(&format!("--{listener}-listen 127.0.0.1:{port}")));
    }
}

const TAKE_TICKET: &str = "REPLACE INTO Tickets64 (stub) VALUES ('a'); SELECT LAST_INSERT_ID()";

/// Creates Flickr's ticket table, for odd ids (offset 1) or even ids (offset 2), and takes one
/// ticket.
async fn create_tickets(server: &Database, offset: u64, engine: &str) {
    let first = 72_157_623_227_190_422 + offset;
    let table = format!(
        "SET GLOBAL auto_increment_increment = 2, GLOBAL auto_increment_offset = {offset};
         SET SESSION auto_increment_increment = 2, SESSION auto_increment_offset = {offset};
         CREATE TABLE Tickets64 (id bigint(20) unsigned NOT NULL auto_increment,
           stub char(1) NOT NULL default '', PRIMARY KEY (id), UNIQUE KEY stub (stub)
         ) ENGINE={engine} AUTO_INCREMENT={first};
         {TAKE_TICKET}"
    );
    server.recreate("tickets", &table).await;
}

/// Starts the odd and the even ticket server, and returns the shell code for them.
async fn ticket_servers(directory: &Path) -> (Database, Database, String) {
    let (odd, even) = tokio::join!(maria_db(directory, "odd"), maria_db(directory, "even"));
    let clients = mysql(&[&odd.socket, &even.socket]);
    (odd, even, clients)
}

#[tokio::test]
async fn ticket_recipe_is_safe_on_innodb_and_myisam() {
    let directory = tempfile::tempdir().unwrap();
    let (odd, even, clients) = ticket_servers(directory.path()).await;

    for engine in ["InnoDB", "MyISAM"] {
        let start = async || {
            create_tickets(&odd, 1, engine).await;
            create_tickets(&even, 2, engine).await;
            Recipe::start(TICKETS, &clients).await
        };
        start().await.assert_documented_output().await;
        for _ in 0..cutovers() {
            let recipe = start().await;
            let writers = writers(&[&odd, &even], "tickets", TAKE_TICKET).await;
            recipe
                .assert_safe_under_load("Tickets64", writers, "ERROR 1146")
                .await;
        }
    }
}

#[tokio::test]
async fn ticket_mark_covers_out_of_order_commit() {
    let directory = tempfile::tempdir().unwrap();
    let (odd, even, clients) = ticket_servers(directory.path()).await;
    create_tickets(&odd, 1, "InnoDB").await;
    create_tickets(&even, 2, "InnoDB").await;
    let recipe = Recipe::start(TICKETS, &clients).await;
    // The slow client gets its id and then waits for the row. It commits last, although its id is
    // lower.
    let mut fast = even.session("tickets");
    let mut slow = even.session("tickets");
    fast.id(&format!("BEGIN; {TAKE_TICKET}")).await;
    let (lower, higher) = tokio::join!(slow.id(TAKE_TICKET), async {
        even.wait_until_blocked().await;
        fast.id(&format!("{TAKE_TICKET}; COMMIT")).await
    });
    let stored = even.run("tickets", "SELECT MAX(id) FROM Tickets64").await;
    assert!(
        lower < higher && stored == lower.to_string(),
        "{lower} {higher} {stored}"
    );

    recipe.cut_over().await.unwrap();

    assert!(higher < recipe.next("Tickets64").await);
}

#[tokio::test]
async fn ticket_export_fails_if_one_server_is_not_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let (odd, even, clients) = ticket_servers(directory.path()).await;
    create_tickets(&odd, 1, "InnoDB").await;
    create_tickets(&even, 2, "InnoDB").await;
    let mut recipe = Recipe::start(TICKETS, &clients).await;
    recipe
        .commands
        .retain(|(command, _)| !command.contains("tickets2 tickets -e \"RENAME"));

    let error = recipe.cut_over().await.unwrap_err();

    assert!(error.contains("ERROR 1146"), "{error}");
    recipe.assert_nothing_imported().await;
}

/// A recipe for one MariaDB server, and the application that uses the old counter.
struct MariaDbSource {
    heading: &'static str,
    database: &'static str,
    schema: &'static str,
    sequence: &'static str,
    /// Returns the highest id that the application now holds.
    take: &'static str,
    stop_error: &'static str,
}

impl MariaDbSource {
    async fn assert_safe(&self, server: &Database) {
        let start = async || {
            server.recreate(self.database, self.schema).await;
            Recipe::start(self.heading, &mysql(&[&server.socket])).await
        };
        start().await.assert_documented_output().await;
        for _ in 0..cutovers() {
            let recipe = start().await;
            let writers = writers(&[server], self.database, self.take).await;
            recipe
                .assert_safe_under_load(self.sequence, writers, self.stop_error)
                .await;
        }
    }

    /// Migrates, leases ids, and runs the row `source` of the table of rollbacks. `first_new_id`
    /// queries the lowest id that the old counter then hands out.
    async fn assert_rollback_is_safe(&self, server: &Database, source: &str, first_new_id: &str) {
        server.recreate(self.database, self.schema).await;
        let recipe = Recipe::start(self.heading, &mysql(&[&server.socket])).await;
        recipe.cut_over().await.unwrap();
        let lease = format!("highwater lease {} 1000", self.sequence);
        recipe.shell(&lease).await.unwrap();
        let granted = recipe.next(self.sequence).await;

        let statement = recipe.rollback(source, self.sequence, 1).await;
        server.run(self.database, &statement).await;

        let id = server.session(self.database).id(first_new_id).await;
        assert!(id > granted, "{id} is not above Highwater's {granted}");
    }
}

#[tokio::test]
async fn auto_increment_recipe_covers_deleted_rows_and_can_be_rolled_back() {
    let directory = tempfile::tempdir().unwrap();
    let server = maria_db(directory.path(), "blog").await;
    let source = MariaDbSource {
        heading: AUTO_INCREMENT,
        database: "blog",
        schema: "CREATE TABLE comments (id int unsigned AUTO_INCREMENT PRIMARY KEY);
                 INSERT INTO comments VALUES (), (), (); DELETE FROM comments WHERE id = 3",
        sequence: "comments",
        take: "START TRANSACTION; INSERT INTO comments VALUES (); SELECT LAST_INSERT_ID(); ROLLBACK",
        stop_error: "lease the id from Highwater",
    };

    source.assert_safe(&server).await;

    server
        .run("blog", "INSERT INTO comments VALUES (4000000000)")
        .await;
    source
        .assert_rollback_is_safe(&server, "`AUTO_INCREMENT` column", source.take)
        .await;
}

#[tokio::test]
async fn tenant_recipe_is_safe() {
    let directory = tempfile::tempdir().unwrap();
    let source = MariaDbSource {
        heading: TENANTS,
        database: "billing",
        schema: "CREATE TABLE orders (shop varchar(64) PRIMARY KEY, last_id bigint); INSERT INTO orders VALUES ('Acme ', 7)",
        sequence: "orders:acme",
        take: "UPDATE orders SET last_id = LAST_INSERT_ID(last_id + 1) WHERE shop = 'acme'; SELECT LAST_INSERT_ID()",
        stop_error: "ERROR 1146",
    };

    source
        .assert_safe(&maria_db(directory.path(), "billing").await)
        .await;
}

/// Returns each row of the manual's table of key expressions: the columns, the keys that the
/// application sends, and the expression.
fn key_expressions() -> Vec<(&'static str, Vec<&'static str>, &'static str)> {
    let (_, table) = read_page("docs/reference/mysql.md")
        .split_once("| Column | The application sends |")
        .unwrap();
    let rows = table.lines().skip(2).take_while(|row| !row.is_empty());
    let rows = rows.map(|row| {
        let spans: Vec<_> = row.split('`').skip(1).step_by(2).collect();
        let [columns, keys @ .., expression] = &spans[..] else {
            panic!("{row}");
        };
        (*columns, keys.to_vec(), *expression)
    });
    rows.collect()
}

/// Creates a row at 7 for each key, and migrates the table with this expression. The recipe also
/// has the commands of `more`, which have not run yet.
async fn import_rows(
    server: &Database,
    columns: &str,
    keys: &[&str],
    expression: &str,
    more: &str,
) -> Recipe {
    let mut schema = format!("CREATE TABLE orders ({columns}, last_id bigint)");
    for key in keys {
        // A joined key has one part for each column.
        let values = key.replace(':', "', '");
        schema += &format!("; INSERT INTO orders VALUES ({values}, 7)");
    }
    server.recreate("billing", &schema).await;
    let section = sections().remove(TENANTS).unwrap();
    let text = section.replace("LOWER(RTRIM(shop))", expression) + more;
    let flags = ["--auto-create-prefix=orders:*", "--mysql-exact-rows=orders"];
    let recipe = Recipe::with_flags(text, &mysql(&[&server.socket]), &flags).await;
    recipe.rehearse().await.unwrap();
    recipe.cut_over().await.unwrap();
    recipe
}

/// Takes the next id of a row through the MySQL listener.
async fn take_from_row(recipe: &Recipe, key: &str) -> Result<String, String> {
    let port = address(&recipe.directory.path().join("data"), "mysql").port();
    let take = format!(
        "mysql -h 127.0.0.1 -P {port} billing -BNe \"UPDATE orders \
         SET last_id = LAST_INSERT_ID(last_id + 1) WHERE k = {key}; SELECT LAST_INSERT_ID()\""
    );
    recipe.shell(&take).await
}

/// Asserts that `keys` continue their rows, and that the listener rejects the other spellings of
/// the rows 1.5 and 20 of a `DECIMAL(5,2)` column.
async fn assert_no_decimal_restarts(recipe: &Recipe, keys: &[&str]) {
    for key in ["'1.5'", "'1.50'", "20", "'20'", "'20.0'", "'20.00'"] {
        let taken = take_from_row(recipe, key).await;
        let is_sent = |sent: &&str| sent.trim_matches('\'') == key.trim_matches('\'');
        if keys.iter().any(is_sent) {
            let id: u64 = taken.unwrap().trim().parse().unwrap();
            assert!(id > 7, "{key} restarted at {id}");
        } else {
            let error = taken.expect_err(key);
            let is_rejected = error.contains("was not created") || error.contains("retired");
            assert!(is_rejected, "{key}: {error}");
        }
    }
}

#[tokio::test]
async fn each_documented_key_expression_continues_the_rows_that_the_application_sends() {
    let directory = tempfile::tempdir().unwrap();
    let server = maria_db(directory.path(), "billing").await;
    let rows = key_expressions();
    assert!(rows.iter().any(|(columns, ..)| columns.contains("DECIMAL")));

    for (columns, keys, expression) in rows {
        let recipe = import_rows(&server, columns, &keys, expression, "").await;

        for key in &keys {
            let taken = take_from_row(&recipe, key).await;
            assert_eq!(taken.as_deref(), Ok("8\n"), "{expression}");
        }
        if columns.contains("DECIMAL") {
            assert_no_decimal_restarts(&recipe, &keys).await;
        }
    }
}

#[tokio::test]
async fn recipe_for_decimal_keys_without_trailing_zeros_rejects_the_other_spellings() {
    let directory = tempfile::tempdir().unwrap();
    let server = maria_db(directory.path(), "billing").await;
    let mut rows = key_expressions().into_iter();
    let decimal = rows.find(|(columns, ..)| columns.contains("DECIMAL"));
    let (columns, _, expression) = decimal.unwrap();
    let keys = ["'1.5'", "'20'", "'0'", "'2.25'"];
    let section = sections().remove(SHORT_DECIMALS).unwrap();
    let recipe = import_rows(&server, columns, &keys, expression, &section).await;

    recipe.step(2).await.unwrap();

    for key in keys {
        let taken = take_from_row(&recipe, key).await;
        assert_eq!(taken.as_deref(), Ok("8\n"), "{key}");
    }
    assert_no_decimal_restarts(&recipe, &keys).await;
}

#[tokio::test]
async fn leaf_recipe_is_safe() {
    let directory = tempfile::tempdir().unwrap();
    let source = MariaDbSource {
        heading: LEAF,
        database: "leaf",
        schema: "
            CREATE TABLE leaf_alloc (biz_tag varchar(128) NOT NULL DEFAULT '', max_id bigint(20) NOT NULL DEFAULT '1',
              step int(11) NOT NULL, description varchar(256) DEFAULT NULL,
              update_time timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP, PRIMARY KEY (biz_tag)
            ) ENGINE=InnoDB;
            INSERT INTO leaf_alloc (biz_tag, max_id, step) VALUES ('leaf-segment-test', 1, 2000), ('order', 120001, 2000)",
        sequence: "order",
        take: "START TRANSACTION; UPDATE leaf_alloc SET max_id = max_id + step WHERE biz_tag = 'order';
               SELECT max_id FROM leaf_alloc WHERE biz_tag = 'order'; COMMIT",
        stop_error: "ERROR 1146",
    };

    source
        .assert_safe(&maria_db(directory.path(), "leaf").await)
        .await;
}

#[tokio::test]
async fn tiny_id_recipe_and_its_rollback_are_safe() {
    let directory = tempfile::tempdir().unwrap();
    let server = maria_db(directory.path(), "tinyid").await;
    let source = MariaDbSource {
        heading: TINY_ID,
        database: "tinyid",
        schema: "
            CREATE TABLE tiny_id_info (id bigint(20) unsigned NOT NULL AUTO_INCREMENT, biz_type varchar(63) NOT NULL DEFAULT '',
              begin_id bigint(20) NOT NULL DEFAULT '0', max_id bigint(20) NOT NULL DEFAULT '0', step int(11) DEFAULT '0',
              delta int(11) NOT NULL DEFAULT '1', remainder int(11) NOT NULL DEFAULT '0',
              create_time timestamp NOT NULL DEFAULT '2010-01-01 00:00:00',
              update_time timestamp NOT NULL DEFAULT '2010-01-01 00:00:00', version bigint(20) NOT NULL DEFAULT '0',
              PRIMARY KEY (id), UNIQUE KEY uniq_biz_type (biz_type)
            ) ENGINE=InnoDB AUTO_INCREMENT=1;
            INSERT INTO tiny_id_info (biz_type, begin_id, max_id, step, delta, remainder, version)
            VALUES ('test', 1, 200001, 100000, 1, 0, 2), ('test_odd', 1, 1, 100000, 2, 1, 1)",
        sequence: "test",
        take: "START TRANSACTION; UPDATE tiny_id_info SET max_id = max_id + step, version = version + 1 WHERE biz_type = 'test';
               SELECT max_id FROM tiny_id_info WHERE biz_type = 'test'; COMMIT",
        stop_error: "ERROR 1146",
    };

    source.assert_safe(&server).await;
    let first_new_id = "SELECT max_id FROM tiny_id_info WHERE biz_type = 'test'";
    source
        .assert_rollback_is_safe(&server, TINY_ID, first_new_id)
        .await;
}

/// A sequence, and the query that returns its source's next id.
type NextId = (&'static str, &'static str);

/// Imports the output of `export` into a new node, and returns the node and the import's messages.
async fn import_export(clients: &str, export: &str) -> (Recipe, Result<String, String>) {
    let recipe = Recipe::start(DUMP, clients).await;
    let import = format!("{{ {export}; }} | highwater sequence import - --skip ring");
    let result = recipe.shell(&import).await;
    (recipe, result)
}

/// Asserts that each export creates exactly its counters, and that each continues with the id that
/// the source returns next.
async fn assert_continues(server: &Database, clients: &str, exports: &[(&str, &[NextId])]) {
    let mut granted = Vec::new();
    for (export, counters) in exports {
        let (recipe, result) = import_export(clients, export).await;
        let messages = result.unwrap();
        let summary = format!("\n{} created,", counters.len());
        assert!(messages.contains(&summary), "{export}: {messages}");
        assert_eq!(messages.matches("was stopped").count(), 1, "{messages}");
        for (sequence, query) in *counters {
            granted.push((export, query, recipe.next(sequence).await));
        }
    }
    let mut expected = BTreeMap::new();
    for (export, query, id) in granted {
        if !expected.contains_key(query) {
            expected.insert(query, server.run("shop", query).await);
        }
        assert_eq!(id.to_string(), expected[query], "{export}: {query}");
    }
}

async fn assert_rejected(clients: &str, exports: &[(&str, &str)]) {
    let recipe = Recipe::start(DUMP, clients).await;
    for (export, cause) in exports {
        let import = format!("{export} 2>/dev/null | highwater sequence import -");
        let error = recipe.shell(&import).await.unwrap_err();
        assert!(error.contains(cause), "{export}: {error}");
    }
    recipe.assert_nothing_imported().await;
}

#[tokio::test]
async fn postgres_dumps_and_exports_continue_with_the_next_id_of_the_source() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    let schema = r#"CREATE TABLE orders (id bigserial, note text);
        INSERT INTO orders (note) VALUES (E'x;\nSELECT setval(''fake'', 5);\n\\.\n'), (E'\\');
        CREATE SEQUENCE hilo INCREMENT 50; SELECT setval('hilo', 1020);"#;
    shop(&server, DUMP, schema)
        .await
        .assert_documented_output()
        .await;
    let more = r#"CREATE TABLE "User" ("Id" int GENERATED ALWAYS AS IDENTITY (INCREMENT 5 CACHE 3));
        INSERT INTO "User" DEFAULT VALUES;
        CREATE SCHEMA north; CREATE SEQUENCE north.bills; SELECT setval('north.bills', 700, false);
        CREATE SEQUENCE ring CYCLE;
        CREATE TABLE loaded (k int, g int GENERATED ALWAYS AS (k * 2) STORED, id serial) PARTITION BY LIST (k);
        CREATE TABLE loaded_rest PARTITION OF loaded DEFAULT; INSERT INTO loaded (k, id) VALUES (900, 70);
        CREATE TABLE hibernate_sequences (sequence_name text, next_val bigint);
        INSERT INTO hibernate_sequences VALUES ('default', 100);
        CREATE FUNCTION f() RETURNS bigint LANGUAGE sql AS $f$ SELECT '$$'; SELECT setval('hilo', 9999) $f$;
        CREATE FUNCTION g() RETURNS bigint BEGIN ATOMIC SELECT 1; SELECT setval('hilo', 9999); END"#;
    server.run("shop", more).await;
    let all = [
        ("hilo", "SELECT nextval('hilo')"),
        ("User_Id_seq", r#"SELECT nextval('"User_Id_seq"')"#),
        ("orders_id_seq", "SELECT nextval('orders_id_seq')"),
        ("north.bills", "SELECT nextval('north.bills')"),
        ("default", "SELECT next_val + 1 FROM hibernate_sequences"),
        ("loaded_id_seq", "SELECT max(id) + 1 FROM loaded"),
    ];
    let clients = psql(&server);

    assert_rejected(
        &clients,
        &[
            (
                "pg_dump shop",
                "cycle or leave the range from 0 to 2^64 - 1: \"ring\"",
            ),
            ("pg_dump --schema-only shop", "--schema-only"),
            (
                "pg_dump --data-only -T hibernate_sequences shop",
                "a data-only dump lacks its increment",
            ),
            ("pg_dump -Fc shop", "pg_restore"),
            ("pg_dump shop | sed '/setval.*orders/,$d'", "truncated"),
            ("psql -X shop -c 'TABLE pg_sequences'", "north.bills"),
        ],
    )
    .await;
    assert_continues(
        &server,
        &clients,
        &[
            ("pg_dump --clean shop", &all),
            ("pg_dumpall --inserts --quote-all-identifiers", &all),
            ("pg_dump -Fc --column-inserts shop | pg_restore -f -", &all),
            (
                "psql -X shop -c 'SELECT * FROM pg_sequences WHERE last_value > 0'",
                &all[..3],
            ),
        ],
    )
    .await;
    server.stop_postgres().await;
}

#[tokio::test]
async fn mariadb_dumps_and_exports_continue_with_the_next_id_of_the_source() {
    let directory = tempfile::tempdir().unwrap();
    let server = maria_db(directory.path(), "shop").await;
    let schema = "CREATE TABLE files (id int unsigned AUTO_INCREMENT PRIMARY KEY, b blob) COMMENT 'AUTO_INCREMENT=77';
        INSERT INTO files (b) VALUES (0xff275c3b00), ('); DO SETVAL(fake, 1);'), (''); DELETE FROM files WHERE id = 3;
        CREATE TABLE unused (id int AUTO_INCREMENT PRIMARY KEY);
        CREATE TABLE tickets (id bigint unsigned AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT=72157623227190423;
        CREATE SEQUENCE hilo INCREMENT 50 NOCACHE; DO NEXTVAL(hilo), NEXTVAL(hilo);
        CREATE SEQUENCE behind; CREATE TABLE loaded (h int INVISIBLE DEFAULT 900, b blob, id int DEFAULT NEXTVAL(behind));
        INSERT INTO loaded VALUES (0xff272c295c, 70);
        CREATE TABLE user_seq (id int, next_id bigint, cache bigint); INSERT INTO user_seq VALUES (0, 1001, 100);
        CREATE TABLE tiny_id_info (id int AUTO_INCREMENT PRIMARY KEY, biz_type text, max_id bigint, delta int, remainder int);
        INSERT INTO tiny_id_info VALUES (1, 'odd', 101, 2, 1), (2, 'even', 101, 2, 0);
        DELIMITER //
        CREATE PROCEDURE p() BEGIN SELECT 'a'';'; DO SETVAL(hilo, 9999); END//
        CREATE TRIGGER t BEFORE DELETE ON files FOR EACH ROW BEGIN DO '*/'; DO SETVAL(hilo, 9999); END//
        DELIMITER ;
        DO 1";
    server.recreate("shop", schema).await;
    let all = [
        ("files", "INSERT INTO files () VALUES () RETURNING id"),
        ("unused", "INSERT INTO unused VALUES () RETURNING id"),
        ("tickets", "INSERT INTO tickets VALUES () RETURNING id"),
        ("hilo", "SELECT NEXTVAL(hilo)"),
        ("user_seq", "SELECT next_id FROM user_seq"),
        ("odd", "SELECT max_id + 2 FROM tiny_id_info WHERE id = 1"),
        ("even", "SELECT max_id + 1 FROM tiny_id_info WHERE id = 2"),
        ("behind", "SELECT max(id) + 1 FROM loaded"),
    ];
    let clients = mysql(&[&server.socket]);

    assert_rejected(
        &clients,
        &[
            ("mysqldump --skip-opt shop", "--skip-opt"),
            ("mysqldump --no-create-info shop", "--no-create-info"),
            ("mysqldump --no-data shop", "without data"),
            (
                "mysqldump --skip-comments shop | sed '/^UNLOCK/,$d'",
                "truncated",
            ),
            ("mysqldump shop | gzip", "gzip"),
        ],
    )
    .await;
    assert_continues(&server, &clients, &[
        ("mysqldump --routines --all-databases", &all),
        ("mysqldump --compact --complete-insert --skip-extended-insert shop", &all),
        ("mysql -t -e \"SELECT * FROM information_schema.tables WHERE table_schema = 'shop' AND table_name != 'tiny_id_info'\"", &all[..3]),
        ("mysql shop -e \"SELECT 'hilo' AS sequence, t.* FROM hilo t\"", &all[3..4]),
        ("mysql -t shop -e \"SELECT 'user_seq' AS sequence, t.* FROM user_seq t; SELECT * FROM tiny_id_info\"", &all[4..7]),
    ]).await;
}

/// Sets the counters of the Redis recipe, and returns the recipe.
async fn redis_recipe(server: &Redis) -> Recipe {
    server.run("MSET id:photos 5000 id:albums 17").await;
    Recipe::start(REDIS, &redis_cli(server)).await
}

fn redis_cli(server: &Redis) -> String {
    let socket = server.socket.display();
    // A command with a URL connects to Highwater. The name of a function cannot contain a hyphen.
    format!(
        "redis() {{ [ \"$1\" = -u ] || set -- -s {socket} \"$@\"; redis-cli \"$@\"; }}
         alias redis-cli=redis"
    )
}

#[tokio::test]
async fn redis_recipe_is_safe_and_repeatable() {
    let directory = tempfile::tempdir().unwrap();
    let server = Redis::start(directory.path()).await;

    redis_recipe(&server).await.assert_documented_output().await;
    for _ in 0..cutovers() {
        let recipe = redis_recipe(&server).await;
        let writers = (0..WRITERS)
            .map(|_| server.writer("INCR id:photos"))
            .collect();
        recipe
            .assert_safe_under_load("id:photos", writers, "not an integer")
            .await;
        recipe.cut_over().await.unwrap();
    }
}

#[tokio::test]
async fn redis_import_fails_if_a_key_is_missing() {
    let directory = tempfile::tempdir().unwrap();
    let server = Redis::start(directory.path()).await;
    let recipe = redis_recipe(&server).await;
    server.run("DEL id:albums").await;

    let error = recipe.cut_over().await.unwrap_err();

    assert!(error.contains("id:albums"), "{error}");
    recipe.assert_nothing_imported().await;
}

const SEQUENCE_STOPPED: &str = "reached maximum value";

/// Recreates the database `shop` with this schema and starts a recipe for it.
async fn shop(server: &Database, heading: &str, schema: &str) -> Recipe {
    server.recreate("shop", schema).await;
    Recipe::start(heading, &psql(server)).await
}

#[tokio::test]
async fn postgres_sequence_recipe_is_safe() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    // The session that inserts the orders exits with 20 cached values.
    let schema = "CREATE TABLE orders (id bigserial PRIMARY KEY);
        CREATE TABLE items (id serial PRIMARY KEY);
        CREATE SEQUENCE shards_id_seq START 1001 INCREMENT 10;
        SELECT nextval('shards_id_seq') FROM generate_series(1, 3);
        ALTER SEQUENCE orders_id_seq CACHE 50;
        INSERT INTO orders SELECT FROM generate_series(1, 130)";

    shop(&server, SEQUENCES, schema)
        .await
        .assert_documented_output()
        .await;
    for _ in 0..cutovers() {
        for (sequence, take) in [
            (
                "orders_id_seq",
                "INSERT INTO orders DEFAULT VALUES RETURNING id",
            ),
            ("items_id_seq", "SELECT nextval('items_id_seq')"),
            ("shards_id_seq", "SELECT nextval('shards_id_seq') + 9"),
        ] {
            let recipe = shop(&server, SEQUENCES, schema).await;
            let writers = writers(&[&server], "shop", take).await;
            recipe
                .assert_safe_under_load(sequence, writers, SEQUENCE_STOPPED)
                .await;
        }
    }
    server.stop_postgres().await;
}

/// SQL that creates a sequence, its name in Highwater, and the first id that Highwater must grant.
const NEXT_IDS: &[(&str, &str, u64)] = &[
    ("CREATE SEQUENCE hilo INCREMENT 50; SELECT nextval('hilo'), nextval('hilo')", "hilo", 151),
    ("CREATE SEQUENCE even INCREMENT 2; SELECT setval('even', 102)", "even", 106),
    ("CREATE SCHEMA north; CREATE SEQUENCE north.bills; SELECT setval('north.bills', 20)", "north.bills", 21),
    ("CREATE SCHEMA south; CREATE SEQUENCE south.bills; SELECT setval('south.bills', 900)", "south.bills", 901),
    ("CREATE SEQUENCE unused START 7", "unused", 8),
    ("CREATE SEQUENCE below_start START 1000; SELECT setval('below_start', 5)", "below_start", 6),
    (
        "CREATE TABLE restarted (id serial); INSERT INTO restarted SELECT FROM generate_series(1, 500);
         ALTER SEQUENCE restarted_id_seq RESTART",
        "restarted_id_seq",
        501,
    ),
    (
        "CREATE TABLE loaded (id int GENERATED ALWAYS AS IDENTITY); INSERT INTO loaded OVERRIDING SYSTEM VALUE VALUES (77)",
        "loaded_id_seq",
        78,
    ),
    (
        r#"CREATE TABLE "User, Accounts" ("Id" serial); INSERT INTO "User, Accounts" VALUES (1234)"#,
        "User__Accounts_Id_seq",
        1235,
    ),
];

#[tokio::test]
async fn postgres_sequences_stop_and_continue_with_a_safe_id() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    let schema: Vec<&str> = NEXT_IDS.iter().map(|(sql, ..)| *sql).collect();
    let recipe = shop(&server, SEQUENCES, &schema.join(";")).await;

    recipe.rehearse().await.unwrap();
    recipe.cut_over().await.unwrap();
    // Repeating the step changes nothing.
    recipe.cut_over().await.unwrap();

    for (_, sequence, next) in NEXT_IDS {
        assert_eq!(recipe.next(sequence).await, *next, "{sequence}");
        let call =
            format!("SELECT nextval(source) FROM highwater.plan WHERE sequence = '{sequence}'");
        let error = server.session("shop").finish(&call).await.unwrap_err();
        assert!(error.contains(SEQUENCE_STOPPED), "{error}");
    }
    server.stop_postgres().await;
}

#[tokio::test]
async fn postgres_sequence_is_exhausted_at_its_narrowest_limit() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    let schema = "CREATE TABLE narrow (id serial); SELECT setval('narrow_id_seq', 2147483640);
        CREATE SEQUENCE by_default; CREATE TABLE a (id integer DEFAULT nextval('by_default'));
        SELECT setval('by_default', 2147483640);
        CREATE DOMAIN code AS smallint; CREATE TABLE b (id code); CREATE SEQUENCE by_owner OWNED BY b.id;
        SELECT setval('by_owner', 32760);
        CREATE SEQUENCE limited MAXVALUE 107; SELECT setval('limited', 100)";
    let recipe = shop(&server, SEQUENCES, schema).await;

    recipe.rehearse().await.unwrap();
    recipe.cut_over().await.unwrap();

    for name in ["narrow_id_seq", "by_default", "by_owner", "limited"] {
        let lease = format!("highwater lease {name} 20");
        let error = recipe.shell(&lease).await.unwrap_err();
        assert!(error.contains("7 remaining"), "{name}: {error}");
    }
    server.stop_postgres().await;
}

#[tokio::test]
async fn postgres_stop_waits_for_open_transaction_and_discards_cached_values() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    let recipe = shop(&server, SEQUENCES, "CREATE SEQUENCE busy CACHE 10").await;
    recipe.rehearse().await.unwrap();
    let mut idle = server.session("shop");
    let mut open = server.session("shop");
    idle.id("SELECT nextval('busy')").await;
    open.id("BEGIN; SELECT nextval('busy')").await;

    let (result, highest) = tokio::join!(recipe.cut_over(), async {
        server.wait_until_blocked().await;
        open.id("SELECT max(nextval('busy')) FROM generate_series(1, 100); COMMIT")
            .await
    });

    result.unwrap();
    assert!(highest < recipe.next("busy").await);
    for session in [idle, open] {
        let error = session.finish("SELECT nextval('busy')").await.unwrap_err();
        assert!(error.contains(SEQUENCE_STOPPED), "{error}");
    }
    server.stop_postgres().await;
}

#[tokio::test]
async fn postgres_recipe_fails_if_it_cannot_give_a_safe_mark() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    server.run("postgres", "CREATE ROLE app LOGIN").await;
    let table = "RESET ROLE; CREATE TABLE t (id int DEFAULT nextval('good'))";
    let hidden_rows =
        format!("{table}; GRANT SELECT ON t TO app; ALTER TABLE t ENABLE ROW LEVEL SECURITY");

    for (sql, message) in [
        ("CREATE SEQUENCE s CYCLE", "another role: s"),
        (
            "CREATE SEQUENCE s INCREMENT -1 MAXVALUE 100",
            "another role: s",
        ),
        ("RESET ROLE; CREATE SEQUENCE s", "another role: s"),
        ("CREATE SEQUENCE s MINVALUE -9", "\"-9\", which is negative"),
        (
            "CREATE SEQUENCE s START 9007199254740992",
            "above_max_value",
        ),
        (
            "CREATE SEQUENCE \"a b\"; CREATE SEQUENCE a_b",
            "(a_b) is duplicated",
        ),
        (table, "permission denied for table t"),
        (&hidden_rows, "row-level security"),
    ] {
        let schema =
            format!("ALTER DATABASE shop OWNER TO app; SET ROLE app; CREATE SEQUENCE good; {sql}");
        server.recreate("shop", &schema).await;
        let recipe = Recipe::start(SEQUENCES, &format!("{} PGUSER=app", psql(&server))).await;

        let rehearsal = recipe.rehearse().await.unwrap_err();

        assert!(rehearsal.contains(message), "{sql}: {rehearsal}");
        server
            .run("shop", "SELECT nextval('good'), nextval('good')")
            .await;
        recipe.cut_over().await.unwrap_err();
        recipe.shell("highwater lease s").await.unwrap_err();
    }
    server.stop_postgres().await;
}

#[tokio::test]
async fn postgres_final_marks_cannot_be_imported_before_the_stop() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    let recipe = shop(&server, SEQUENCES, "CREATE SEQUENCE s").await;
    recipe.rehearse().await.unwrap();

    let export =
        "psql -X --csv shop -c 'TABLE highwater.final_marks' | highwater sequence import -";
    let error = recipe.shell(export).await.unwrap_err();

    assert!(error.contains("is NULL or empty"), "{error}");
    server.stop_postgres().await;
}

#[tokio::test]
async fn snowflake_recipe_continues_above_generators_with_slow_and_fast_clocks() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;

    for clock in ["now() - interval '1 day'", "now() + interval '50 seconds'"] {
        // A Snowflake id of that millisecond, with the highest worker id and sequence number.
        let id = |clock: &str| {
            format!(
                "((extract(epoch FROM {clock}) * 1000)::bigint - 1288834974657) << 22 | 4194303"
            )
        };
        let schema = format!("CREATE TABLE events AS SELECT {} AS id", id(clock));
        let recipe = shop(&server, SNOWFLAKE, &schema).await;
        let (lease, _) = recipe.commands.last().unwrap();
        // An id that a generator has returned, but that is not stored yet.
        let unstored = id("now() - interval '1 hour'");

        recipe.assert_documented_output().await;

        let granted = recipe.shell(lease).await.unwrap();
        let is_above = format!("SELECT {granted} > greatest(id, {unstored}) FROM events");
        assert_eq!(server.run("shop", &is_above).await, "t", "{clock}");
    }
    server.stop_postgres().await;
}

const PHOTOS: &str =
    "CREATE TABLE photos (id integer PRIMARY KEY); INSERT INTO photos VALUES (41999), (42000);
    GRANT SELECT, INSERT ON photos TO old_app";

async fn postgres_with_old_app(directory: &Path) -> Database {
    let server = postgres(directory, "postgres").await;
    server.run("postgres", "CREATE ROLE old_app").await;
    server
}

#[tokio::test]
async fn application_recipe_is_safe() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres_with_old_app(directory.path()).await;
    // The step is larger than the recipe's margin, so the margin cannot hide a missed row.
    let take = "SET ROLE old_app; INSERT INTO photos SELECT max(id) + 2000 FROM photos ON CONFLICT DO NOTHING RETURNING id";

    shop(&server, APPLICATION, PHOTOS)
        .await
        .assert_documented_output()
        .await;
    for _ in 0..cutovers() {
        let recipe = shop(&server, APPLICATION, PHOTOS).await;
        let writers = writers(&[&server], "shop", take).await;
        recipe
            .assert_safe_under_load("photos", writers, "permission denied")
            .await;
    }
    server.stop_postgres().await;
}

#[tokio::test]
async fn application_export_waits_for_open_transaction() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres_with_old_app(directory.path()).await;
    let recipe = shop(&server, APPLICATION, PHOTOS).await;
    let mut open = server.session("shop");
    let id = open
        .id("SET ROLE old_app; BEGIN; INSERT INTO photos VALUES (50000) RETURNING id")
        .await;

    let (result, committed) = tokio::join!(recipe.cut_over(), async {
        server.wait_until_blocked().await;
        open.finish("COMMIT").await
    });

    result.unwrap();
    committed.unwrap();
    assert!(id < recipe.next("photos").await);
    server.stop_postgres().await;
}

#[tokio::test]
async fn application_import_fails_if_old_role_can_still_insert() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres_with_old_app(directory.path()).await;
    let schema = format!("{PHOTOS}; GRANT INSERT ON photos TO PUBLIC");
    let recipe = shop(&server, APPLICATION, &schema).await;

    let error = recipe.cut_over().await.unwrap_err();

    assert!(error.contains("is NULL or empty"), "{error}");
    recipe.assert_nothing_imported().await;
    server.stop_postgres().await;
}

#[tokio::test]
async fn application_check_finds_an_id_of_a_forgotten_writer() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres_with_old_app(directory.path()).await;
    let recipe = shop(&server, APPLICATION, PHOTOS).await;
    recipe.cut_over().await.unwrap();
    let (check, _) = recipe.commands.last().unwrap();

    server
        .run("shop", "INSERT INTO photos VALUES (43020)")
        .await;

    let error = recipe.shell(check).await.unwrap_err();
    assert!(error.contains("above the mark"), "{error}");
    let import = "highwater sequence import now.csv";
    recipe.shell(import).await.unwrap();
    assert_eq!(recipe.next("photos").await, 43_021);
    server.stop_postgres().await;
}
