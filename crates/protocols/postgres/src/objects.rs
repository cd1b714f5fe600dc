//! The prepared statements, portals and cursors of a connection, as its session sees them.

use std::{collections::HashMap, sync::Arc};

use galoo_sql::session::SessionObjects;

use super::extended::{Portal, Prepared, cursors::Cursors};

/// The named objects of one connection. The unnamed statement and the unnamed portal have the empty name.
#[derive(Default)]
pub(super) struct Objects {
    pub(super) statements: HashMap<String, Arc<Prepared>>,
    pub(super) portals: HashMap<String, Portal>,
    pub(super) cursors: Cursors,
}

impl SessionObjects for Objects {
    fn deallocate(&mut self, name: &str) -> bool {
        self.statements.remove(name).is_some()
    }

    fn deallocate_all(&mut self) {
        self.statements.clear();
    }

    fn close(&mut self, name: &str) -> bool {
        self.portals.remove(name).is_some() || self.cursors.close(name)
    }

    fn close_portals(&mut self) {
        self.portals.clear();
    }

    fn has_cursors(&self) -> bool {
        !self.cursors.is_empty()
    }

    fn cursor_count(&self) -> u64 {
        self.cursors.count()
    }

    fn close_cursors_since(&mut self, count: u64) {
        self.cursors.close_since(count);
    }

    fn roll_back_cursors(&mut self) {
        self.cursors.roll_back();
    }

    fn end_transaction(&mut self) {
        self.cursors.end_transaction();
    }
}
