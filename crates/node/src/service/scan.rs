//! Scans of a player or a game, player exports and tails, as streams of bounded pages.

mod cursor;
mod export;
pub(crate) mod filter;
mod player_tail;
mod remote;
mod state;
mod tail;

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, stream};
use galoo_proto::{
    Seq,
    data::{ScanGameRequest, ScanPlayerRequest, ScanResponse, TailRequest},
    validate,
    value::StoredEvent,
};
use galoo_storage::{
    engine::Direction,
    scan,
    scan::{Column, Step},
    view::{PlayerPage, View, position_of},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use self::{
    cursor::{GameScanPosition, Order},
    filter::scanned,
};
use super::{
    RequestContext, Service,
    routing::{Scope, data_client},
};
use crate::{NodeError, blocking, transport::Peer};

/// Maximum events per page.
const PAGE_EVENTS_MAX: usize = 1_000;
/// Maximum bytes per page. The last item may exceed it.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// Maximum pages buffered for a client. The scan blocks when the buffer is full.
const PAGES_AHEAD_MAX: usize = 2;
/// How long the response to a player scan waits for its first page. A slow scan must not look like a dead node.
const FIRST_PAGE_WAIT: Duration = Duration::from_millis(5);

/// The pages of a scan, an export or a tail.
pub type Pages = Pin<Box<dyn Stream<Item = Result<ScanResponse, Status>> + Send>>;
type Sink = mpsc::Sender<Result<ScanResponse, Status>>;

fn scan(work: impl FnOnce(&Sink) -> Result<(), NodeError> + Send + 'static) -> Pages {
    let (sink, pages) = mpsc::channel(PAGES_AHEAD_MAX);
    let last = sink.clone();
    let scanned = blocking(move || work(&sink));
    // After a panic, the stream must not end like a complete scan.
    tokio::spawn(async move {
        if let Err(error) = scanned.await.flatten() {
            let _ = last.send(Err(error.into())).await;
        }
    });
    Box::pin(ReceiverStream::new(pages))
}

/// Collects events into pages of bounded size.
struct Pager<'s> {
    sink: &'s Sink,
    page: Vec<StoredEvent>,
    bytes: usize,
    left: u64,
}

impl<'s> Pager<'s> {
    fn new(sink: &'s Sink, limit: u64) -> Self {
        Self { sink, page: Vec::new(), bytes: 0, left: if limit == 0 { u64::MAX } else { limit } }
    }

    /// Adds an event. Returns false if the limit is reached or the client has disconnected.
    fn push(&mut self, event: StoredEvent, cursor: impl FnOnce(&StoredEvent) -> Vec<u8>) -> bool {
        self.bytes += event.event.as_ref().map_or(0, validate::event_bytes);
        self.left -= 1;
        let full = self.page.len() + 1 >= PAGE_EVENTS_MAX || self.bytes >= PAGE_BYTES_MAX || self.left == 0;
        let cursor = if full { cursor(&event) } else { Vec::new() };
        self.page.push(event);
        !full || (self.flush(cursor) && self.left > 0)
    }

    /// Returns a copy of `view` whose reads are cancelled when the client disconnects.
    fn cancellable_by(&self, view: &View) -> View {
        let sink = self.sink.clone();
        view.clone().with_cancel_check(Arc::new(move || if sink.is_closed() { Step::Cancel } else { Step::Continue }))
    }

    fn flush(&mut self, cursor: Vec<u8>) -> bool {
        self.bytes = 0;
        let events = std::mem::take(&mut self.page);
        self.sink.blocking_send(Ok(ScanResponse { events, cursor, ..Default::default() })).is_ok()
    }
}

/// Returns the cursor that resumes a player's scan after an event.
fn player_cursor(direction: Direction, event: &StoredEvent) -> Vec<u8> {
    let (time_ms, seq) = position_of(event);
    Order(direction).cursor((time_ms.cast_unsigned(), seq.0))
}

/// Returns a player's scan as a single response, if it is short and needs no waiting. `limit` is 0 for no limit.
///
/// Most scans are. Handing them to a blocking thread and back would cost more than the read.
fn try_scan_player(
    view: &View,
    filter: &scan::EventFilter,
    columns: &[Column],
    direction: Direction,
    after: Option<(i64, Seq)>,
    limit: u64,
) -> Result<Option<ScanResponse>, NodeError> {
    let limit = usize::try_from(limit).ok().filter(|limit| (1..=PAGE_EVENTS_MAX).contains(limit));
    let page = view.try_player_page(filter, columns, direction, after, limit.unwrap_or(PAGE_EVENTS_MAX))?;
    let Some(PlayerPage { events, more }) = page else { return Ok(None) };
    let cursor = match events.last() {
        Some(last) if Some(events.len()) == limit => player_cursor(direction, last),
        _ if more => return Ok(None),
        _ => Vec::new(),
    };
    Ok(Some(ScanResponse { events, cursor, ..Default::default() }))
}

/// Sends a player's events after the position `after`, until the limit is reached or the client disconnects.
fn scan_player(
    mut pager: Pager<'_>,
    view: &View,
    filter: &scan::EventFilter,
    columns: &Arc<[Column]>,
    direction: Direction,
    mut after: Option<(i64, Seq)>,
) -> Result<(), NodeError> {
    let view = &pager.cancellable_by(view);
    loop {
        let wanted = usize::try_from(pager.left).unwrap_or(usize::MAX).min(PAGE_EVENTS_MAX);
        let page = view.player_page(filter, columns, direction, after, wanted)?;
        for event in page.events {
            after = Some(position_of(&event));
            if !pager.push(event, |event| player_cursor(direction, event)) {
                return Ok(());
            }
        }
        if !page.more {
            pager.flush(Vec::new());
            return Ok(());
        }
    }
}

/// Sends a shard's events that follow `after` in scan order, or all of them if it is `None`.
///
/// `cursor` builds the cursor that resumes after an event. Returns false if the limit is reached or the client has
/// disconnected.
fn scan_shard(
    pager: &mut Pager<'_>,
    view: &View,
    after: Option<Seq>,
    filter: &scan::EventFilter,
    columns: &Arc<[Column]>,
    direction: Direction,
    cursor: impl Fn(Seq) -> Vec<u8>,
) -> Result<bool, NodeError> {
    let view = pager.cancellable_by(view);
    let events = match direction {
        Direction::Forward => view.events_after(after.unwrap_or(Seq(0)), filter.clone()),
        Direction::Backward => view.events_before(after.unwrap_or(Seq(u64::MAX)), filter.clone()),
    };
    for event in events.with_columns(columns.clone()) {
        if !pager.push(event?, |event| cursor(Seq(event.seq))) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn direction(newest_first: bool) -> Direction {
    if newest_first { Direction::Backward } else { Direction::Forward }
}

impl Service {
    /// Streams one player's events in order of event time.
    pub async fn scan_player(&self, context: RequestContext, request: ScanPlayerRequest) -> Result<Pages, Status> {
        let call = |peer: Arc<Peer>, request| async move { data_client(&peer)?.scan_player(request).await };
        if let Some(response) =
            Scope::Player(&request.game, &request.player_id).relay(self.node()?, context, &request, call).await?
        {
            return Ok(Box::pin(response));
        }
        let view = self.node()?.reads().player_view(&request.game, &request.player_id).await?;
        let direction = direction(request.newest_first);
        let after = Order(direction).parse(&request.cursor)?;
        let after = after.map(|(time_ms, seq)| (time_ms.cast_signed(), Seq(seq)));
        let (filter, columns) = scanned(request.filter, request.projection.as_ref())?;
        let filter = scan::EventFilter { players: Some(vec![request.player_id]), ..filter };
        if let Some(response) = try_scan_player(&view, &filter, &columns, direction, after, request.limit)? {
            return Ok(Box::pin(stream::iter([Ok(response)])));
        }
        let mut pages =
            scan(move |sink| scan_player(Pager::new(sink, request.limit), &view, &filter, &columns, direction, after));
        // Most of these scans have one page. Awaiting it lets the response's headers share its network write.
        let first = tokio::time::timeout(FIRST_PAGE_WAIT, pages.next()).await.ok().flatten();
        Ok(Box::pin(stream::iter(first).chain(pages)))
    }

    /// Streams a game's events shard by shard, in sequence order within each shard.
    pub async fn scan_game(&self, context: RequestContext, request: ScanGameRequest) -> Result<Pages, Status> {
        let call = |peer: Arc<Peer>, request| async move { data_client(&peer)?.scan_game(request).await };
        if let Some(response) = Scope::Game(&request.game).relay(self.node()?, context, &request, call).await? {
            return Ok(Box::pin(response));
        }
        let (filter, columns) = scanned(request.filter.clone(), request.projection.as_ref())?;
        let local = self.node()?.local().clone();
        let direction = direction(request.newest_first);
        let position = GameScanPosition::parse(direction, &request.cursor)?;
        let mut left = position.left(self.node()?.reads().game_snapshot(&request.game).await?, View::range);
        Ok(scan(move |sink| {
            let mut pager = Pager::new(sink, request.limit);
            while let Some((view, after)) = left.pop_front() {
                let cursor = |seq| GameScanPosition::cursor(direction, (view.range(), seq), &left, View::range);
                let continues = match view.remote_location() {
                    Some(at) if view.has_index_for(&filter)? => {
                        remote::find_events(&mut pager, &local, (view.shard(), at), after, &request, cursor)?
                    }
                    _ => scan_shard(&mut pager, &view, after, &filter, &columns, direction, cursor)?,
                };
                if !continues {
                    return Ok(());
                }
            }
            pager.flush(Vec::new());
            Ok(())
        }))
    }

    /// Streams a game's events as they are committed.
    pub async fn tail(&self, context: RequestContext, request: TailRequest) -> Result<Pages, Status> {
        validate::tail(&request).map_err(NodeError::from)?;
        let node = self.node()?.clone();
        let stopping = self.node_handle().stopping();
        if !request.player_ids.is_empty() {
            return Ok(player_tail::tail(node, request, context.is_forwarded, stopping).await?);
        }
        let call = |peer: Arc<Peer>, request| async move { data_client(&peer)?.tail(request).await };
        if let Some(response) = Scope::Game(&request.game).relay(&node, context, &request, call).await? {
            return Ok(Box::pin(response));
        }
        Ok(tail::tail(node, request, context.is_forwarded, stopping).await?)
    }
}
