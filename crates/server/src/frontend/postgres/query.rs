//! The simple and the extended query protocol: prepared statements, portals and their results.

use std::sync::Arc;

use super::Backend;
use super::error::{Error, Stop};
use super::execute::Outcome;
use super::message::{Bind, Message, Target};
use super::reply::{self, Signal};
use super::select::Rows;
use super::statement::{PARAMETERS_MAX, Source, Statement};
use super::value::{Format, Oid, TEXT, UNSPECIFIED, Value};
use crate::frontend::session::{Failure, quoted};
use crate::frontend::sql::{Cursor, Dialect, tokenize};

/// Maximum prepared statements of a connection.
/// Test: `prepared_statements_and_portals_of_a_connection_are_limited`.
const STATEMENTS_MAX: usize = 1_024;
/// Maximum total size of a connection's prepared statements.
/// Test: `prepared_statements_and_portals_of_a_connection_are_limited`.
const STATEMENT_BYTES_MAX: usize = 256 * 1024;
/// Maximum open portals of a connection.
/// Test: `prepared_statements_and_portals_of_a_connection_are_limited`.
const PORTALS_MAX: usize = 16;

/// A parsed statement and the types of its parameters.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) statement: Statement,
    pub(super) types: Vec<Oid>,
    /// The approximate memory that it uses, in bytes.
    size: usize,
}

impl Prepared {
    /// Parses a statement. `None` is the empty statement.
    pub(super) fn new(cursor: Option<Cursor<'_>>, mut types: Vec<Oid>) -> Result<Self, Error> {
        if types.len() > PARAMETERS_MAX {
            let detail = format!("the statement has more than {PARAMETERS_MAX} parameters");
            return Err(Error::new("54000", detail, "use fewer"));
        }
        let parsed = cursor.map(|cursor| Statement::parse(cursor, &mut types));
        let statement = parsed.unwrap_or(Ok(Statement::Empty))?;
        for unused in types.iter_mut().filter(|oid| **oid == UNSPECIFIED) {
            *unused = TEXT;
        }
        let text = cursor.map_or(0, |cursor| cursor.text().len());
        Ok(Self {
            size: text + size_of_val(statement.columns()) + size_of_val(types.as_slice()),
            statement,
            types,
        })
    }
}

/// A statement with the values of its parameters, and its progress.
pub(super) struct Portal {
    prepared: Arc<Prepared>,
    parameters: Vec<Value>,
    formats: Vec<Format>,
    progress: Progress,
}

/// A portal runs its statement only once. A later Execute continues with the same rows.
enum Progress {
    New,
    Started(Rows),
    Done,
}

impl Backend {
    pub(super) async fn handle(&mut self, message: Message<'_>) -> Result<(), Stop> {
        match message {
            Message::Query(text) => self.simple_query(text).await?,
            Message::Parse { name, text, types } => self.prepare(name, text, types)?,
            Message::Bind(bind) => self.bind(&bind)?,
            Message::Describe(target) => self.describe(target)?,
            Message::Execute { portal, limit } => {
                // A portal that fails stays removed.
                let removed = self.portals.remove_entry(portal);
                let (name, mut portal) = removed.ok_or_else(|| unknown_portal(portal))?;
                self.run(&mut portal, limit).await?;
                self.portals.insert(name, portal);
            }
            Message::Close(target) => {
                match target {
                    Target::Statement(name) => drop(self.statements.remove(name)),
                    Target::Portal(name) => drop(self.portals.remove(name)),
                }
                reply::signal(&mut self.connection.output, Signal::CloseComplete);
            }
            Message::Flush => self.connection.flush().await?,
            Message::Sync | Message::Terminate | Message::Password(_) | Message::Copy => {}
        }
        Ok(())
    }

    /// Runs the statements of a Query message until one fails. If any is unsupported, none runs.
    async fn simple_query(&mut self, text: &[u8]) -> Result<(), Stop> {
        self.statements.remove(b"".as_slice());
        self.portals.remove(b"".as_slice());
        let statements = parse_all(text).inspect_err(|_| {
            // Without this reply, psql would send the rows of a dump as a part of its next
            // statement. That statement would fail, and it is often a `setval`.
            if is_copy_from_client(text) {
                reply::copy_in(&mut self.connection.output);
            }
        })?;
        for prepared in statements {
            self.check_transaction(&prepared.statement)?;
            let columns = prepared.statement.columns();
            if !columns.is_empty() {
                reply::row_description(&mut self.connection.output, columns, &[]);
            }
            let mut portal = Portal {
                prepared: Arc::new(prepared),
                parameters: Vec::new(),
                formats: Vec::new(),
                progress: Progress::New,
            };
            self.run(&mut portal, 0).await?;
            self.connection.flush_if_full().await?;
        }
        Ok(())
    }

    fn prepare(&mut self, name: &[u8], text: &[u8], types: Vec<Oid>) -> Result<(), Error> {
        if name.is_empty() {
            self.statements.remove(name);
        }
        let text = String::from_utf8_lossy(text);
        let tokens = tokenize(&text, Dialect::Postgres)?;
        let mut statements = tokens.statements();
        let first = statements.next();
        if statements.next().is_some() {
            let detail = "cannot insert multiple commands into a prepared statement";
            return Err(Error::new("42601", detail, "prepare each one separately"));
        }
        let mut prepared = Prepared::new(first, types)?;
        prepared.size += name.len();
        self.check_transaction(&prepared.statement)?;
        if self.statements.contains_key(name) {
            let detail = format!("prepared statement {} already exists", quoted(name));
            return Err(Error::new("42P05", detail, "close it first"));
        }
        // The unnamed statement always fits, so that a driver can still send DEALLOCATE.
        let used = || {
            self.statements
                .values()
                .map(|other| other.size)
                .sum::<usize>()
        };
        if !name.is_empty()
            && (self.statements.len() >= STATEMENTS_MAX
                || used() + prepared.size > STATEMENT_BYTES_MAX)
        {
            let detail = format!(
                "a connection can prepare {STATEMENTS_MAX} statements of {STATEMENT_BYTES_MAX} \
                 bytes in total"
            );
            return Err(Error::new("54000", detail, "close or deallocate some"));
        }
        self.statements.insert(name.to_vec(), Arc::new(prepared));
        reply::signal(&mut self.connection.output, Signal::ParseComplete);
        Ok(())
    }

    fn bind(&mut self, bind: &Bind<'_>) -> Result<(), Error> {
        let prepared = self.statements.get(bind.statement);
        let prepared = Arc::clone(prepared.ok_or_else(|| unknown_statement(bind.statement))?);
        self.check_transaction(&prepared.statement)?;
        if !bind.portal.is_empty() && self.portals.contains_key(bind.portal) {
            let detail = format!("portal {} already exists", quoted(bind.portal));
            return Err(Error::new("42P03", detail, "close it first"));
        }
        if !bind.portal.is_empty() && self.portals.len() >= PORTALS_MAX {
            let detail = format!("a connection can have {PORTALS_MAX} open portals");
            return Err(Error::new("54000", detail, "close some"));
        }
        let portal = Portal::new(prepared, bind)?;
        self.portals.insert(bind.portal.to_vec(), portal);
        reply::signal(&mut self.connection.output, Signal::BindComplete);
        Ok(())
    }

    fn describe(&mut self, target: Target<'_>) -> Result<(), Error> {
        let output = &mut self.connection.output;
        let (prepared, formats) = match target {
            Target::Statement(name) => {
                let prepared =
                    (self.statements.get(name)).ok_or_else(|| unknown_statement(name))?;
                reply::parameter_description(output, &prepared.types);
                (prepared, [].as_slice())
            }
            Target::Portal(name) => {
                let portal = self.portals.get(name).ok_or_else(|| unknown_portal(name))?;
                (&portal.prepared, portal.formats.as_slice())
            }
        };
        match prepared.statement.columns() {
            [] => reply::signal(output, Signal::NoData),
            columns => reply::row_description(output, columns, formats),
        }
        Ok(())
    }

    /// Starts or continues a portal, and sends up to `limit` rows. A `limit` of 0 means all rows.
    async fn run(&mut self, portal: &mut Portal, limit: u32) -> Result<(), Stop> {
        let statement = &portal.prepared.statement;
        self.check_transaction(statement)?;
        // Each suspended portal would keep its copy of the list.
        if limit != 0
            && matches!(statement, Statement::Select(select) if select.source == Source::AllSequences)
        {
            let detail = "the list of sequences cannot be fetched in parts";
            return Err(Error::new("0A000", detail, "fetch all rows").into());
        }
        match portal.progress {
            Progress::New => match self.execute(statement, &portal.parameters).await? {
                Outcome::Empty => reply::signal(&mut self.connection.output, Signal::EmptyQuery),
                Outcome::Done(tag) => {
                    reply::complete(&mut self.connection.output, tag);
                    portal.progress = Progress::Done;
                }
                Outcome::Rows(rows) => portal.progress = Progress::Started(rows),
            },
            // The ids are leased already, so a failure here leaves a gap.
            Progress::Started(_) => self.session.check().map_err(Failure::after_lease)?,
            Progress::Done => {
                let detail = "the portal has already run";
                return Err(Error::new("55000", detail, "bind the statement again").into());
            }
        }
        let Progress::Started(rows) = &mut portal.progress else {
            return Ok(());
        };
        let Statement::Select(select) = statement else {
            return Ok(());
        };
        let mut sent = 0;
        while let Some(values) = rows.next(&select.columns, &mut self.current_values)? {
            reply::row(
                &mut self.connection.output,
                &values,
                &select.columns,
                &portal.formats,
            );
            sent += 1;
            if sent == limit {
                reply::signal(&mut self.connection.output, Signal::PortalSuspended);
                return Ok(());
            }
            self.connection.flush_if_full().await?;
        }
        if select.is_show {
            reply::complete(&mut self.connection.output, "SHOW");
        } else {
            reply::complete(&mut self.connection.output, &format!("SELECT {sent}"));
        }
        Ok(())
    }
}

impl Portal {
    pub(super) fn new(prepared: Arc<Prepared>, bind: &Bind<'_>) -> Result<Self, Error> {
        let given = bind.parameters.len();
        let needed = prepared.types.len();
        if given != needed {
            let detail = format!("the statement needs {needed} parameters, but {given} were sent");
            return Err(Error::new("08P01", detail, "bind one value to each"));
        }
        let fits = |formats: &[Format], count| formats.len() <= 1 || formats.len() == count;
        let columns = prepared.statement.columns().len();
        if !fits(&bind.parameter_formats, needed) || !fits(&bind.result_formats, columns) {
            return Err(Error::protocol("wrong number of format codes"));
        }
        let parameters = bind.parameters.iter().zip(&prepared.types).enumerate();
        let parameters = parameters.map(|(position, (bytes, oid))| {
            Value::decode(*bytes, *oid, Format::at(&bind.parameter_formats, position))
        });
        let parameters = parameters.collect::<Result<_, _>>()?;
        Ok(Self {
            prepared,
            parameters,
            formats: bind.result_formats.clone(),
            progress: Progress::New,
        })
    }
}

/// Parses the text of a Query message. Text without a statement gives the empty statement.
pub(super) fn parse_all(text: &[u8]) -> Result<Vec<Prepared>, Error> {
    let text = String::from_utf8_lossy(text);
    let tokens = tokenize(&text, Dialect::Postgres)?;
    let mut cursors: Vec<_> = tokens.statements().map(Some).collect();
    if cursors.is_empty() {
        cursors.push(None);
    }
    let parse = |cursor| Prepared::new(cursor, Vec::new());
    cursors.into_iter().map(parse).collect()
}

/// Returns whether a Query message has a `COPY … FROM STDIN`.
fn is_copy_from_client(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    let is_copy = |mut cursor: Cursor<'_>| {
        cursor.expect("copy")?;
        while !cursor.eat("from stdin") {
            cursor.token()?;
        }
        Some(())
    };
    tokenize(&text, Dialect::Postgres)
        .is_ok_and(|tokens| tokens.statements().find_map(is_copy).is_some())
}

pub(super) fn unknown_statement(name: &[u8]) -> Error {
    let detail = format!("prepared statement {} does not exist", quoted(name));
    Error::new("26000", detail, "prepare it on this connection")
}

fn unknown_portal(name: &[u8]) -> Error {
    let detail = format!("portal {} does not exist", quoted(name));
    Error::new("34000", detail, "a portal ends with its transaction")
}
