extends RefCounted
## The part of a game client that is in memory: its ids, its session and its buffer of events. It does no I/O.
##
## The game's threads and the worker share it. Every caller must hold [member mutex], and must not do I/O meanwhile.

const Callbacks := preload("callbacks.gd")
const Clock := preload("clock.gd")
const JsonWriter := preload("json_writer.gd")
const Players := preload("players.gd")

const BUFFER_EVENTS_MAX := 10_000
## The default session_gap of the game metrics.
const SESSION_GAP_MS := 30 * 60 * 1000
## The time between the events that bridge a longer gap in a session.
const IDLE_STEP_MS := 25 * 60 * 1000
## A game that runs this long without an event has been abandoned.
const IDLE_MS_MAX := 2 * 60 * 60 * 1000
## The bounds of the time for which a session's start is held.
const HOLD_MS_MIN := 1000
const HOLD_MS_MAX := 10_000
const EVENT_FORMAT := '{"player_id":%s,"event_type":%s,"event_time_ms":%d,"event_id":"%s-%d","properties":{%s}}'

var mutex := Mutex.new()
var clock: Clock
## Has no ids while the player has opted out.
var players := Players.new()
var is_opted_out := false
## The events that are not on disk yet, as JSON, and the id of each.
var buffer := PackedStringArray()
var buffer_ids := PackedStringArray()
## The number of events on disk. The worker updates it together with the buffer, so that their sum is never too low.
var queued_count := 0
## Requests to the worker, which clears them.
var is_delivery_requested := true
var is_backoff_reset := false
## Whether a session's start has been released since the latest delivery began.
var is_start_released := false

var _callbacks: Callbacks
## The automatic properties of a session by their name, each as a member of a JSON object.
var _automatic: Dictionary[String, String] = {}
## Empty if no session is open.
var _session_id := ""
var _session_event_count := 0
## The time of a held login, or 0, and the engine's ticks at which it is released.
var _held_start_ms := 0
var _hold_deadline_ms := 0
var _hold_ms: int
## The time of the session's latest event, or of its latest tick in the foreground.
var _running_ms := 0
var _is_paused := false
var _previous_id := ""
var _previous_time_ms := 0


func _init(client_clock: Clock, properties: Dictionary, callbacks: Callbacks, send_interval_ms: int) -> void:
	clock = client_clock
	_hold_ms = clampi(send_interval_ms, HOLD_MS_MIN, HOLD_MS_MAX)
	_callbacks = callbacks
	for name: String in properties:
		_automatic[name] = JsonWriter.quote(name) + ":" + JsonWriter.quote(properties[name])


## Records an event of the game. [param members] has the encoded [param properties].
func record(type: String, properties: Dictionary, members: PackedStringArray) -> bool:
	if is_opted_out:
		return false
	var now_ms := clock.now_ms()
	if not _has_capacity(1 if _has_session(now_ms) else 2):
		return false
	_ensure_session(now_ms)
	_append_in_session(type, now_ms, properties, members)
	return true


## Returns the number of events in memory, including a held login.
func event_count() -> int:
	return buffer.size() + signi(_held_start_ms)


## Starts a session unless one is open. Its login is held, because a player may log in next.
func start_session() -> void:
	if not is_opted_out:
		_ensure_session(clock.now_ms())


## Buffers a held login for the current id.
func release_start() -> void:
	if _held_start_ms != 0:
		_append("login", _held_start_ms)
		_held_start_ms = 0
		is_start_released = true


## Notes that the game is running, which keeps a session open. The worker calls it every second.
func tick() -> void:
	var now_ms := clock.now_ms()
	if not _is_paused and _has_session(now_ms):
		_running_ms = now_ms
	if Time.get_ticks_msec() >= _hold_deadline_ms:
		release_start()


func pause_session() -> void:
	var now_ms := clock.now_ms()
	if _has_session(now_ms) and _has_capacity(1):
		_append_in_session("pause", now_ms)
	_is_paused = true


func resume_session() -> void:
	_is_paused = false
	start_session()
	tick()


func end_session() -> void:
	release_start()
	var now_ms := clock.now_ms()
	if _has_session(now_ms) and _has_capacity(1):
		_append_in_session("logout", now_ms)
	_session_id = ""


func log_in(player_id: String) -> void:
	if not is_opted_out and player_id != players.player_id:
		log_out()
		players.log_in(player_id)
		start_session()
	release_start()


func log_out() -> void:
	if players.player_id:
		# A session whose start is still held has no event of this player, so it passes to the next id.
		if _held_start_ms == 0:
			end_session()
		players.log_out()


func set_token(player_id: String, token: String) -> void:
	if not is_opted_out:
		players.set_token(player_id, token)
		is_delivery_requested = true


func opt_out() -> void:
	is_opted_out = true
	players = Players.new()
	buffer.clear()
	buffer_ids.clear()
	queued_count = 0
	_session_id = ""
	_held_start_ms = 0
	_previous_id = ""
	_callbacks.cancel_token_request()


func opt_in() -> void:
	if is_opted_out:
		is_opted_out = false
		players.restore({})
	start_session()


## Returns the content of the state file.
func to_state() -> Dictionary:
	return players.to_state().merged({"clock_offset_ms": clock.offset_ms})


func _has_session(now_ms: int) -> bool:
	var idle_ms := now_ms - maxi(_held_start_ms, _previous_time_ms)
	return not _session_id.is_empty() and now_ms - _running_ms < SESSION_GAP_MS and idle_ms < IDLE_MS_MAX


func _ensure_session(now_ms: int) -> void:
	if _has_session(now_ms) or not _has_capacity(1):
		return
	# The device may have slept since the previous session started.
	release_start()
	_session_id = Players.random_id()
	_session_event_count = 0
	_automatic["session_id"] = '"session_id":"%s"' % _session_id
	_running_ms = now_ms
	_held_start_ms = now_ms
	_hold_deadline_ms = Time.get_ticks_msec() + _hold_ms


func _append_in_session(type: String, now_ms: int, properties := {}, members := PackedStringArray()) -> void:
	release_start()
	# The game metrics would end the session at this gap, unless a logout follows, which a kill prevents.
	while now_ms - _previous_time_ms >= SESSION_GAP_MS and buffer.size() + 1 < BUFFER_EVENTS_MAX:
		_append("pause", _previous_time_ms + IDLE_STEP_MS, {}, PackedStringArray(['"idle":true']))
	_append(type, now_ms, properties, members)
	_running_ms = now_ms


func _append(type: String, now_ms: int, properties := {}, members := PackedStringArray()) -> void:
	for name in _automatic:
		if not properties.has(name):
			members.append(_automatic[name])

	# A merge interleaves the events of two ids by their time alone, so those must differ.
	var id := players.current_id()
	_previous_time_ms = maxi(now_ms, _previous_time_ms + (0 if id == _previous_id else 1))
	_previous_id = id
	_session_event_count += 1
	if players.player_id.is_empty():
		players.is_unused = false

	var fields := [
		JsonWriter.quote(id),
		JsonWriter.quote(type),
		_previous_time_ms,
		_session_id,
		_session_event_count,
		",".join(members),
	]
	buffer.append(EVENT_FORMAT % fields)
	buffer_ids.append(id)


## Returns whether the buffer has space for [param count] events, and otherwise reports the loss of one.
func _has_capacity(count: int) -> bool:
	if event_count() + count <= BUFFER_EVENTS_MAX:
		return true
	_callbacks.report("queue_full", "the buffer has its limit of %d events" % BUFFER_EVENTS_MAX, 1)
	return false
