//! Grants and rate limits, which `galoo user`, `galoo key` and `galoo game` share, and `galoo whoami`.

use clap::{Args, ValueEnum};
use galoo_client::Client;
use galoo_proto::access::{AccessRecord, Grant, Role, Subject, grant::Target};
use serde_json::{Value, json};

use crate::{Connection, Failure, output};

#[derive(Clone, Copy, ValueEnum)]
enum RoleName {
    /// Append events to a game, or produce to topics
    Ingest,
    /// Read and write all data of a game or of topics, and change their definitions
    Backend,
    /// Read a game or topics, and define a game's views, rollups, sinks and alerts
    Analyst,
    /// Only read a game or topics
    Viewer,
    /// Read the metrics and the status of the cluster; takes no target
    Monitor,
    /// Do everything in the cluster; takes no target
    Operator,
    /// Write to a destination with COPY, a sink or an alert
    Export,
    /// Read a game, and delete and update its events
    Repair,
}

/// A role and its target.
#[derive(Args)]
pub struct GrantArgs {
    /// Role
    role: RoleName,
    /// Game of an ingest, backend, analyst, viewer or repair role
    #[arg(long = "game", id = "target_game", value_name = "GAME", conflicts_with_all = ["topics", "destination"])]
    game: Option<String>,
    /// Topics of an ingest, backend, analyst or viewer role: a name, or a prefix followed by *
    #[arg(long, value_name = "PATTERN", conflicts_with = "destination")]
    topics: Option<String>,
    /// Directory or URL of an export role, with everything below it, or * for all destinations
    #[arg(long, value_name = "PREFIX")]
    destination: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl GrantArgs {
    fn parsed(&self) -> Result<Grant, Failure> {
        let (role, expected) = match self.role {
            RoleName::Ingest => (Role::Ingest, "needs --game or --topics"),
            RoleName::Backend => (Role::Backend, "needs --game or --topics"),
            RoleName::Analyst => (Role::Analyst, "needs --game or --topics"),
            RoleName::Operator => (Role::Operator, "applies to the whole cluster and takes no target"),
            RoleName::Viewer => (Role::Viewer, "needs --game or --topics"),
            RoleName::Monitor => (Role::Monitor, "applies to the whole cluster and takes no target"),
            RoleName::Export => (Role::Export, "needs --destination"),
            RoleName::Repair => (Role::Repair, "needs --game"),
        };
        let target = (self.game.clone().map(Target::Game))
            .or_else(|| self.topics.clone().map(Target::Topics))
            .or_else(|| self.destination.clone().map(Target::Destination));
        let fits = match target {
            None => role.is_cluster_wide(),
            Some(Target::Destination(_)) => role == Role::Export,
            Some(Target::Topics(_)) if role == Role::Repair => false,
            Some(Target::Game(_) | Target::Topics(_)) => !role.is_cluster_wide() && role != Role::Export,
        };
        if !fits {
            return Err(Failure::Refused(format!("the {} role {expected}", role.name())));
        }
        Ok(Grant { role: role.into(), target })
    }
}

/// A rate limit.
#[derive(Args)]
pub struct LimitArgs {
    #[command(flatten)]
    pub(crate) rate: RateOperand,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

#[derive(Args)]
pub struct RateOperand {
    /// Operations per second on each node; 0 removes the limit
    #[arg(value_name = "N")]
    operations_per_second: u64,
}

#[derive(Args)]
pub struct WhoamiArgs {
    #[command(flatten)]
    connection: Connection,
}

fn grants_json(grants: &[Grant]) -> Value {
    let object = |grant: &Grant| {
        let role = grant.role().name();
        match &grant.target {
            None => json!({"role": role}),
            Some(Target::Game(game)) => json!({"role": role, "game": game}),
            Some(Target::Topics(topics)) => json!({"role": role, "topics": topics}),
            Some(Target::Destination(destination)) => json!({"role": role, "destination": destination}),
        }
    };
    grants.iter().map(object).collect()
}

pub(crate) fn grants_text(grants: &[Grant]) -> String {
    if grants.is_empty() {
        "none".to_owned()
    } else {
        grants.iter().map(Grant::to_string).collect::<Vec<_>>().join(", ")
    }
}

fn limit_text(record: &AccessRecord) -> String {
    match record.operations_per_second {
        0 => "none".to_owned(),
        limit => format!("{limit}/s"),
    }
}

fn record_json(record: &AccessRecord) -> Value {
    let subject = record.subject.clone().unwrap_or_default();
    json!({
        "kind": subject.kind().as_str_name().trim_start_matches("KIND_").to_ascii_lowercase(),
        "name": subject.name,
        "grants": grants_json(&record.grants),
        "operations_per_second": (record.operations_per_second > 0).then_some(record.operations_per_second),
    })
}

fn report(connection: &Connection, record: &AccessRecord, text: &str) -> Result<(), Failure> {
    if connection.json { output::line(record_json(record)) } else { output::line(crate::escape::terminal(text)) }
}

pub(crate) async fn grant(subject: Subject, args: GrantArgs) -> Result<(), Failure> {
    let grant = args.parsed()?;
    let record = args.connection.connect().await?.grant(subject.clone(), grant.clone()).await?;
    report(&args.connection, &record, &format!("{subject} has the role {grant}"))
}

/// Removes a grant. Fails if the subject does not have it, because a mistyped target must not look like a revocation.
pub(crate) async fn revoke(subject: Subject, args: GrantArgs) -> Result<(), Failure> {
    let grant = args.parsed()?;
    let client = args.connection.connect().await?;
    let before = client.list_access().await?.into_iter().find(|record| record.subject.as_ref() == Some(&subject));
    // Sent in any case, because the listing may be older than the grant.
    let record = client.revoke_grant(subject.clone(), grant.clone()).await?;
    let left = grants_text(&record.grants);
    if !before.is_some_and(|before| before.grants.contains(&grant)) {
        return Err(Failure::Refused(format!("{subject} has no grant of {grant}; its grants: {left}")));
    }
    report(&args.connection, &record, &format!("revoked {grant} from {subject}; remaining grants: {left}"))
}

pub(crate) async fn limit(subject: Subject, args: LimitArgs) -> Result<(), Failure> {
    let record =
        args.connection.connect().await?.set_rate_limit(subject.clone(), args.rate.operations_per_second).await?;
    report(&args.connection, &record, &format!("rate limit of {subject} on each node: {}", limit_text(&record)))
}

/// Prints the grants and rate limits of all subjects.
pub(crate) async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let records = client.list_access().await?;
    if json {
        return output::line(records.iter().map(record_json).collect::<Value>());
    }
    let row = |record: &AccessRecord| {
        vec![record.subject.clone().unwrap_or_default().to_string(), grants_text(&record.grants), limit_text(record)]
    };
    output::table(&["subject", "grants", "rate limit"], records.iter().map(row))
}

pub(crate) async fn whoami(WhoamiArgs { connection }: WhoamiArgs) -> Result<(), Failure> {
    let caller = connection.connect().await?.who_am_i().await?;
    if connection.json {
        output::line(json!({"principal": caller.principal, "grants": grants_json(&caller.grants)}))
    } else {
        output::table(&["principal", "roles"], [vec![caller.principal, grants_text(&caller.grants)]])
    }
}
