//! Shares one id space between two databases.
//!
//! A photo must keep its id when it moves from one database to the other. Auto-increment ids
//! collide, because both databases start at 1. Ids leased from one sequence do not.
//!
//! Run `highwater serve` in one terminal and `cargo run --example photos` in another.

mod common;

use std::collections::BTreeSet;

use common::{ExampleResult, new_sequence, nodes, print_step};
use highwater::RangeCount;
use highwater::client::Client;
use highwater::wire::CreateBody;
use rusqlite::{Connection, ErrorCode};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExampleResult {
    show_collision()?;

    let client = Client::builder().nodes(nodes()).build()?;
    let photos = new_sequence(&client, "photos", CreateBody::default()).await?;
    let (europe, america) = (database()?, database()?);
    let uploads = [
        (&europe, "Europe"),
        (&america, "America"),
        (&europe, "Europe"),
    ];
    for (database, place) in uploads {
        let grant = client.lease(&photos, RangeCount::constant(5)).await?;
        for id in grant.first()..=grant.last() {
            let row = (i64::try_from(id)?, format!("a photo of {place}"));
            database.execute("INSERT INTO photos VALUES (?, ?)", row)?;
        }
        print_step(format!(
            "{place} stores {} to {}",
            grant.first(),
            grant.last()
        ));
    }

    let moved = move_photos(&europe, &america, "id % 2 = 0")?;
    print_step(format!(
        "{moved} photos move from Europe to America and keep their ids"
    ));
    let moved = move_photos(&america, &europe, "title = 'a photo of America'")?;
    print_step(format!(
        "{moved} photos move from America to Europe and keep their ids"
    ));

    let (in_europe, in_america) = (ids(&europe)?, ids(&america)?);
    assert!(
        in_europe.is_disjoint(&in_america),
        "an id is in both databases"
    );
    move_photos(&europe, &america, "TRUE")?;
    assert_eq!(ids(&america)?, (1..=15).collect(), "the merge lost photos");
    print_step("all photos merge into one database without a collision");
    Ok(())
}

/// Shows that the databases' own auto-increment ids collide.
fn show_collision() -> ExampleResult {
    let (europe, america) = (database()?, database()?);
    for database in [&europe, &america] {
        database.execute("INSERT INTO photos (title) VALUES ('a photo')", ())?;
    }

    let moved = move_photos(&europe, &america, "TRUE");

    let collision = moved.err().ok_or("expected a collision on id 1")?;
    let code = collision.sqlite_error_code();
    assert_eq!(code, Some(ErrorCode::ConstraintViolation));
    print_step(format!("auto-increment ids collide: {collision}"));
    Ok(())
}

fn database() -> rusqlite::Result<Connection> {
    let database = Connection::open_in_memory()?;
    let table = "CREATE TABLE photos (id INTEGER PRIMARY KEY, title TEXT NOT NULL)";
    database.execute(table, ())?;
    Ok(database)
}

/// Moves the photos that match an SQL condition, and returns their number.
fn move_photos(from: &Connection, to: &Connection, condition: &str) -> rusqlite::Result<usize> {
    let mut statement = from.prepare(&format!("SELECT id, title FROM photos WHERE {condition}"))?;
    let rows = statement.query_map((), |row| {
        Ok((row.get::<_, i64>("id")?, row.get::<_, String>("title")?))
    })?;
    for row in rows {
        to.execute("INSERT INTO photos VALUES (?, ?)", row?)?;
    }
    from.execute(&format!("DELETE FROM photos WHERE {condition}"), ())
}

fn ids(database: &Connection) -> rusqlite::Result<BTreeSet<i64>> {
    let mut statement = database.prepare("SELECT id FROM photos")?;
    statement.query_map((), |row| row.get("id"))?.collect()
}
