//! The connections of one client, which are opened on first use because any node may be down.

use std::str::FromStr;

use galoo_client::Client;
use tokio_postgres::SimpleQueryMessage;

use crate::{Failure, Process, Target};

/// A client library handle and a SQL connection to the run's game.
pub(crate) struct Session {
    target: Target,
    first_node: usize,
    next_sql_node: usize,
    client: Option<Client>,
    sql: Option<tokio_postgres::Client>,
}

impl Session {
    /// Creates a session that first connects to node `node` modulo the number of nodes.
    pub(crate) fn new(target: &Target, node: usize) -> Self {
        Self { target: target.clone(), first_node: node, next_sql_node: node, client: None, sql: None }
    }

    /// Creates a session for final reads, whose repeats must not all go to a node that has left the cluster.
    pub(crate) fn at_random_node(target: &Target, process: &mut Process) -> Self {
        Self::new(target, process.rng.next_below(target.nodes.len() as u64) as usize)
    }

    /// Returns the client library handle. A failure to connect is definite, because no request was sent.
    pub(crate) async fn client(&mut self) -> Result<Client, Failure> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let connected = self.target.shared_client(self.first_node).await;
        let client = connected.map_err(|error| Failure::Definite(error.to_string()))?;
        Ok(self.client.insert(client).clone())
    }

    /// Runs `sql` with the simple query protocol and returns the rows of all its statements. After an error or a
    /// cancellation, the next query connects to the next node.
    pub(crate) async fn query(&mut self, sql: &str) -> Result<Vec<Vec<Option<String>>>, Failure> {
        let connection = match self.sql.take() {
            Some(connection) => connection,
            None => {
                let node = self.next_sql_node;
                self.next_sql_node += 1;
                self.target.sql(node, &self.target.game).await?
            }
        };
        let messages = connection.simple_query(sql).await?;
        self.sql = Some(connection);
        let rows = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some((0..row.len()).map(|at| row.get(at).map(str::to_owned)).collect()),
            _ => None,
        });
        Ok(rows.collect())
    }
}

/// Parses a column of a row that [`Session::query`] returned.
pub(crate) fn column<T: FromStr>(row: &[Option<String>], index: usize) -> Result<T, Failure> {
    let value = row.get(index).and_then(|text| text.as_ref()?.parse().ok());
    value.ok_or_else(|| Failure::Unknown(format!("column {index} of the row {row:?} is invalid")))
}
