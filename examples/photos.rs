//! Shares one id space between two databases.
//!
//! A photo must keep its id when it moves from one database to the other. Auto-increment ids
//! collide, because both databases start at 1. Ids leased from one sequence do not. A map stands
//! for each database's table, so the example needs no database server.
//!
//! Start a new cluster with `highwater init` and `highwater serve`. In another terminal, run
//! `cargo run --example photos`.

mod common;

use std::collections::BTreeMap;

use common::{ExampleResult, new_sequence, nodes, print_step};
use highwater::RangeCount;
use highwater::client::{Client, Grant};
use highwater::wire::CreateBody;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExampleResult {
    show_collision()?;

    let client = Client::builder().nodes(nodes()).build()?;
    let photos = new_sequence(&client, "photos", CreateBody::default()).await?;
    let mut europe = Database::new("Europe");
    let mut america = Database::new("America");
    let count = RangeCount::constant(5);
    europe.upload(client.lease(&photos, count).await?)?;
    america.upload(client.lease(&photos, count).await?)?;
    europe.upload(client.lease(&photos, count).await?)?;

    let moved = europe.move_photos(&mut america, |id, _origin| id % 2 == 0)?;
    print_step(format!(
        "{moved} photos move from Europe to America and keep their ids"
    ));
    let moved = america.move_photos(&mut europe, |_id, origin| origin == "America")?;
    print_step(format!(
        "{moved} photos move from America to Europe and keep their ids"
    ));

    europe.move_photos(&mut america, |_id, _origin| true)?;
    assert!(
        america.photos.into_keys().eq(1..=15),
        "the merge lost photos"
    );
    print_step("all photos merge into one database without a collision");
    Ok(())
}

/// Shows that the databases' own auto-increment ids collide.
fn show_collision() -> ExampleResult {
    let mut europe = Database::new("Europe");
    let mut america = Database::new("America");
    for database in [&mut europe, &mut america] {
        database.insert(database.auto_increment(), database.region)?;
    }

    let moved = europe.move_photos(&mut america, |_id, _origin| true);

    let collision = moved.err().ok_or("expected a collision on id 1")?;
    print_step(format!("auto-increment ids collide: {collision}"));
    Ok(())
}

/// A region's database.
struct Database {
    region: &'static str,
    /// The region where each photo was uploaded, by primary key.
    photos: BTreeMap<u64, &'static str>,
}

impl Database {
    fn new(region: &'static str) -> Self {
        Self {
            region,
            photos: BTreeMap::new(),
        }
    }

    /// Returns the id that the database would choose for a new photo.
    fn auto_increment(&self) -> u64 {
        self.photos.keys().max().map_or(1, |highest| highest + 1)
    }

    fn insert(&mut self, id: u64, origin: &'static str) -> Result<(), String> {
        if self.photos.contains_key(&id) {
            return Err("UNIQUE constraint failed: photos.id".to_owned());
        }
        self.photos.insert(id, origin);
        Ok(())
    }

    /// Stores a new photo under each id of the grant.
    fn upload(&mut self, grant: Grant) -> Result<(), String> {
        for id in grant.first()..=grant.last() {
            self.insert(id, self.region)?;
        }
        print_step(format!(
            "{} stores {} to {}",
            self.region,
            grant.first(),
            grant.last()
        ));
        Ok(())
    }

    /// Moves the selected photos to another database, and returns their number.
    fn move_photos(
        &mut self,
        to: &mut Self,
        is_selected: impl Fn(u64, &str) -> bool,
    ) -> Result<usize, String> {
        let mut moved = 0;
        for (id, origin) in self
            .photos
            .extract_if(.., |id, origin| is_selected(*id, origin))
        {
            to.insert(id, origin)?;
            moved += 1;
        }
        Ok(moved)
    }
}
