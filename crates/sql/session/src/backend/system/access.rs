//! The system tables about access: the audit log and the grants. They are the same in every database.

use std::sync::Arc;

use datafusion::{
    arrow::{array::RecordBatch, datatypes::DataType},
    common::ScalarValue,
    error::{DataFusionError, Result},
};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use galoo_node::{
    Node, NodeError,
    access::{AuditEntry, AuditPages, Permission, Principal},
};
use galoo_proto::access::{Grant, Subject, grant::Target, subject::Kind};

use super::{Column, TIME, batch_of, int, text, time};
use crate::access::Access;

pub(super) fn audit_log() -> Vec<Column<AuditEntry>> {
    vec![
        ("ts", TIME, |entry| time(entry.time_ms)),
        ("node", DataType::Int64, |entry| int(entry.node)),
        ("principal", DataType::Utf8, |entry| text(&entry.principal)),
        ("protocol", DataType::Utf8, |entry| text(&entry.protocol)),
        ("address", DataType::Utf8, |entry| text(&entry.address)),
        ("action", DataType::Utf8, |entry| text(&entry.action)),
        ("game", DataType::Utf8, |entry| text(&entry.game)),
        ("detail", DataType::Utf8, |entry| text(&entry.detail)),
        ("outcome", DataType::Utf8, |entry| text(&entry.outcome)),
    ]
}

/// Reads the audit log one page at a time.
pub(super) fn scan_audit_log(node: Arc<Node>) -> BoxStream<'static, Result<RecordBatch>> {
    let next = |mut pages: AuditPages| async move {
        let page = pages.next_page().await.map_err(|error| DataFusionError::External(Box::new(error)))?;
        let Some(entries) = page else { return Ok(None) };
        Ok(Some((batch_of(&audit_log(), &entries)?, pages)))
    };
    stream::try_unfold(AuditPages::new(node), next).boxed()
}

/// One grant of a subject, or a subject without grants.
pub(super) struct GrantRow {
    subject: Subject,
    grant: Option<Grant>,
    /// The subject's rate limit, or 0.
    operations_per_second: u64,
}

impl GrantRow {
    fn target(&self) -> Option<&Target> {
        self.grant.as_ref()?.target.as_ref()
    }
}

pub(super) fn grants() -> Vec<Column<GrantRow>> {
    vec![
        ("kind", DataType::Utf8, |row| {
            text(&row.subject.kind().as_str_name().trim_start_matches("KIND_").to_ascii_lowercase())
        }),
        ("name", DataType::Utf8, |row| text(&row.subject.name)),
        ("role", DataType::Utf8, |row| text(row.grant.as_ref().map_or("", |grant| grant.role().name()))),
        ("game", DataType::Utf8, |row| text(if let Some(Target::Game(game)) = row.target() { game } else { "" })),
        ("topics", DataType::Utf8, |row| text(if let Some(Target::Topics(all)) = row.target() { all } else { "" })),
        ("destination", DataType::Utf8, |row| {
            text(if let Some(Target::Destination(prefix)) = row.target() { prefix } else { "" })
        }),
        ("operations_per_second", DataType::Int64, |row| match row.operations_per_second {
            0 => ScalarValue::Int64(None),
            limit => int(limit),
        }),
    ]
}

/// Returns the grants of every user and key and the limits of games. A client that is no operator gets only its own.
pub(super) async fn grant_rows(node: &Node, access: &Access) -> Result<Vec<GrantRow>, NodeError> {
    let records = node.access().list_access().await?;
    let meta = node.meta();
    let subjects: Vec<Subject> = match access.principal() {
        _ if access.permits(Permission::Operate) => {
            // Operator keys have no game.
            let games = [""].into_iter().chain(meta.games().map(|game| game.name.as_str()));
            let keys = games.flat_map(|game| meta.api_keys(game)).map(|key| Subject::new(Kind::Key, &key.id));
            let listed = records.into_iter().filter_map(|record| record.subject);
            listed.filter(|subject| subject.kind() != Kind::Key).chain(keys).collect()
        }
        Principal::User { name, .. } => vec![Subject::new(Kind::User, &name)],
        Principal::Key(id) => vec![Subject::new(Kind::Key, &id)],
        Principal::Trusted | Principal::Anonymous | Principal::Certificate(_) | Principal::Player(_) => Vec::new(),
    };
    let mut rows = Vec::new();
    for subject in subjects {
        let record = meta.effective_access(&subject);
        let is_key = subject.kind() == Kind::Key;
        let grants =
            if is_key { node.access().grants_of(&Principal::Key(subject.name.as_str().into())) } else { record.grants };
        let grants = if grants.is_empty() { vec![None] } else { grants.into_iter().map(Some).collect() };
        let operations_per_second = record.operations_per_second;
        rows.extend(grants.into_iter().map(|grant| GrantRow {
            subject: subject.clone(),
            grant,
            operations_per_second,
        }));
    }
    Ok(rows)
}
