extends RefCounted
## Sends segments and merges, one request at a time, and acts on the responses. The worker's mutex guards it.

const Backoff := preload("backoff.gd")
const Callbacks := preload("callbacks.gd")
const Connection := preload("connection.gd")
const JsonReader := preload("json_reader.gd")
const JsonWriter := preload("json_writer.gd")
const Queue := preload("queue.gd")
const Recorder := preload("recorder.gd")
const Response := preload("response.gd")

const BACKOFF_FIRST_MS := 1000
const BACKOFF_MS_MAX := 120_000
## No working proxy refuses a batch of this size, so a 413 to it is an ordinary failure.
const BATCH_BYTES_MIN := 1 << 10
## The codes with which the node would refuse the same request again.
const REJECTION_CODES: Array[String] = ["invalid_argument", "too_large", "alias_refused"]


## A batch of events, or a merge if it has no segment.
class Request:
	## The id of the events, or the anonymous id of the merge.
	var id := ""
	## Empty if the request uses the ingest key.
	var token := ""
	var segment: Queue.Segment
	var event_count := 0
	## The size of the batch before compression, and whether it has the segment's last event.
	var size := 0
	var is_last := false
	var merge_player_id := ""


## Whether a delivery is in progress.
var is_active := false
## Whether the last delivery has ended in a backoff, so that the next one is due when that ends.
var is_retry_pending := false
var backoff := Backoff.new(BACKOFF_FIRST_MS, BACKOFF_MS_MAX)

var _recorder: Recorder
var _queue: Queue
var _connection: Connection
var _callbacks: Callbacks
var _ingest_key: String
## The request in flight, or null.
var _request: Request
var _has_previous_failed := false
## The size of a batch before compression. It shrinks when a proxy refuses a batch.
var _batch_bytes_max := Queue.SEGMENT_BYTES_MAX
## The header Galoo-Sent-At-Ms of the latest request.
var _sent_at_ms := 0


func _init(recorder: Recorder, queue: Queue, connection: Connection, callbacks: Callbacks, ingest_key: String) -> void:
	_recorder = recorder
	_queue = queue
	_connection = connection
	_connection.clock = _read_sending_time
	_callbacks = callbacks
	_ingest_key = ingest_key


## Starts a delivery, and asks the game for a token if one is missing.
func start() -> void:
	is_active = true
	is_retry_pending = false
	_recorder.mutex.lock()
	var players := _recorder.players
	if _callbacks.can_request_token() and players.take_token_request(_queue.has_events_of(players.player_id)):
		_callbacks.request_token(players.player_id, players.newest_merge())
	_recorder.mutex.unlock()


## Advances the delivery without blocking on the network.
func poll() -> void:
	if _request != null:
		var response := _connection.poll()
		if response == null:
			return
		var request := _request
		_request = null
		_handle(request, response)
	if is_active:
		_send_next()


## Abandons the delivery and its request.
func cancel() -> void:
	is_active = false
	_request = null
	_connection.close()


func _read_sending_time() -> int:
	_recorder.mutex.lock()
	_sent_at_ms = _recorder.clock.now_ms()
	_recorder.mutex.unlock()
	return _sent_at_ms


func _send_next() -> void:
	_recorder.mutex.lock()
	var request := _select()
	_recorder.mutex.unlock()
	if request == null:
		is_active = false
		return

	var headers := PackedStringArray(["Authorization: Bearer " + (request.token if request.token else _ingest_key)])
	if request.segment == null:
		headers.append("Content-Type: application/json")
		var merge := '{"to":%s}' % JsonWriter.quote(request.merge_player_id)
		_connection.start("/players/%s/alias" % request.id.uri_encode(), headers, merge.to_utf8_buffer())
	else:
		var events := _queue.read(request.segment)
		if events.is_empty():
			return
		headers.append("Content-Type: application/x-ndjson")
		_connection.start("/events", headers, _fill_batch(request, events))
	_request = request


## Returns the first events that fit, or after a jump of the clock none, to learn the node's time.
func _fill_batch(request: Request, events: Array[PackedByteArray]) -> PackedByteArray:
	_recorder.mutex.lock()
	_recorder.clock.now_ms()
	var needs_node_time := _recorder.clock.jumps.needs_node_time()
	_recorder.mutex.unlock()
	if needs_node_time:
		return "\n".to_utf8_buffer()

	var body := PackedByteArray()
	for event in events:
		if not body.is_empty() and body.size() + event.size() > _batch_bytes_max:
			break
		# Only the worker changes the explained jumps, so this needs no mutex.
		body.append_array(_recorder.clock.jumps.correct(event))
		request.event_count += 1
	request.size = body.size()
	request.is_last = request.event_count == events.size()
	return body


## Returns the next request, or null. The caller holds the recorder's mutex.
func _select() -> Request:
	var players := _recorder.players
	var request := Request.new()
	for segment in _queue.segments:
		request.token = players.token_for(segment.id)
		if request.token:
			request.id = segment.id
			request.segment = segment
			return request

	# After its merge, an anonymous id has no token any more, so all of its events must go first.
	for id in players.merges:
		request.token = players.token_for(id)
		if request.token and not _queue.has_events_of(id) and not _recorder.buffer_ids.has(id):
			request.id = id
			request.merge_player_id = players.merges[id]
			return request

	request.token = ""
	for segment in _queue.segments:
		if _ingest_key and players.permits_key(segment.id, _callbacks.can_request_token()):
			request.id = segment.id
			request.segment = segment
			return request
	return null


func _handle(request: Request, response: Response) -> void:
	if response.status == 200 and _is_acknowledged(request, response):
		_report_invalid_events(response)
		_complete(request, response)
	elif response.error("code", "") in REJECTION_CODES:
		_callbacks.report("rejected", response.describe(), request.event_count)
		_complete(request, response)
	elif response.status == 413 and request.size > BATCH_BYTES_MIN:
		if request.event_count > 1:
			_batch_bytes_max = request.size >> 1
		else:
			_callbacks.report("rejected", "a proxy refuses an event of %d bytes" % request.size, 1)
			_complete(request, response)
	elif request.token and response.status == 401:
		_recorder.mutex.lock()
		_recorder.players.discard_token(request.token)
		_recorder.mutex.unlock()
		_back_off(response)
	elif request.token and response.status == 403:
		_recorder.mutex.lock()
		_recorder.players.deny(request.id, request.token)
		_recorder.mutex.unlock()
		_callbacks.report("denied", response.describe())
	elif not request.token and response.status in [401, 403, 404]:
		_callbacks.report("denied", response.describe())
		_back_off(response)
	else:
		if not _has_previous_failed:
			_callbacks.report("unavailable", response.describe())
		_back_off(response)


## Returns whether the body is the node's final result. A captive portal also responds with 200.
func _is_acknowledged(request: Request, response: Response) -> bool:
	if request.segment == null:
		return JsonReader.member(response.body, "player_id", "") != ""
	var results: Array = JsonReader.member(response.body, "results", [])
	for result: Variant in results:
		var code: String = JsonReader.member(JsonReader.member(result, "error", {}), "code", "")
		if JsonReader.member(result, "status", "") != "ok" and code != "invalid_argument":
			return false
	return response.body.has("results") and results.size() == request.event_count


func _report_invalid_events(response: Response) -> void:
	var reasons := PackedStringArray()
	for result: Variant in JsonReader.member(response.body, "results", []):
		if JsonReader.member(result, "status", "") != "ok":
			reasons.append(JsonReader.member(JsonReader.member(result, "error", {}), "message", ""))
	if not reasons.is_empty():
		_callbacks.report("rejected", reasons[0], reasons.size())


func _complete(request: Request, response: Response) -> void:
	_has_previous_failed = false
	backoff.reset()
	_recorder.mutex.lock()
	_recorder.clock.jumps.measure(_sent_at_ms, response.date_ms)
	if request.segment == null:
		_recorder.players.merges.erase(request.id)
	_recorder.mutex.unlock()

	if request.segment != null:
		request.segment.delivered_count += request.event_count
		if request.is_last:
			_queue.remove(request.segment, request.segment.delivered_count)


func _back_off(response: Response) -> void:
	_has_previous_failed = true
	is_active = false
	is_retry_pending = true
	backoff.start(mini(response.error("retry_after_ms", 0), BACKOFF_MS_MAX))
