class_name GalooClient
extends Node
## Records a game's events, keeps them on disk while the device is offline, and stores each one once in Galoo.
##
## Make it an autoload, because it closes when it leaves the scene tree. It pauses and resumes with the application.
## Call [method open] and [method close] on the main thread, where the callbacks run too. Any thread may call the other
## methods. Before [method open] and after [method close], they do nothing.
## [codeblock]
## extends GalooClient
##
## func _ready() -> void:
##     open({"url": "https://ingest.example", "game": "rpg", "ingest_key": INGEST_KEY})
##     record("level_start", {"level": 1})
## [/codeblock]

const Arguments := preload("internal/arguments.gd")
const Callbacks := preload("internal/callbacks.gd")
const ClientOptions := preload("internal/client_options.gd")
const Clock := preload("internal/clock.gd")
const Connection := preload("internal/connection.gd")
const Delivery := preload("internal/delivery.gd")
const JsonReader := preload("internal/json_reader.gd")
const JsonWriter := preload("internal/json_writer.gd")
const Queue := preload("internal/queue.gd")
const Recorder := preload("internal/recorder.gd")
const Worker := preload("internal/worker.gd")

const PROPERTIES_BYTES_MAX := 16 << 10

## The directories of this process's open clients.
static var _open_directories: Array[String] = []

## The id of the events that are recorded while no player is logged in. It is empty after an opt-out.
var anonymous_id: String:
	get:
		return _read(func() -> String: return _recorder.players.anonymous_id, "")
## The player who is logged in, or an empty string.
var player_id: String:
	get:
		return _read(func() -> String: return _recorder.players.player_id, "")
var is_opted_out: bool:
	get:
		return _read(func() -> bool: return _recorder.is_opted_out, false)
## The number of events in the buffer and the queue.
var pending: int:
	get:
		return _read(func() -> int: return _recorder.event_count() + _recorder.queued_count, 0)

var _callbacks: Callbacks
var _recorder: Recorder
var _worker: Worker
var _directory := ""
## The recorder's mutex guards changes, so that no event is accepted after the last write.
var _is_open := false


# Unlike `_process` and `_exit_tree`, this function also runs if the game's subclass defines its own.
func _notification(notification_id: int) -> void:
	match notification_id:
		NOTIFICATION_INTERNAL_PROCESS:
			if _is_open:
				_worker.step_without_thread()
				_callbacks.dispatch()
		NOTIFICATION_APPLICATION_PAUSED:
			pause()
		NOTIFICATION_APPLICATION_RESUMED:
			resume()
		NOTIFICATION_EXIT_TREE:
			close()


## Loads the queue, and starts a session and a delivery. The add-on's README lists the [param options].
## [br][br]
## After a failure, which also goes to [code]on_error[/code], it returns [constant ERR_INVALID_PARAMETER],
## [constant ERR_ALREADY_IN_USE] or [constant ERR_FILE_CANT_OPEN].
func open(options: Dictionary) -> Error:
	var on_error: Callable = JsonReader.member(options, "on_error", Callable())
	var callbacks := Callbacks.new(on_error, JsonReader.member(options, "on_token_needed", Callable()))
	var error := _open(options, callbacks)
	if error != OK:
		callbacks.dispatch()
	return error


## Copies an event into the buffer, and returns whether it was accepted. It does no I/O.
## [br][br]
## A property is null, a boolean, a number, a string, or an array or a dictionary of those. NaN and infinities are
## recorded as null.
func record(type: String, properties := {}) -> bool:
	if not _is_open:
		return false
	var writer := JsonWriter.new()
	writer.replaces_non_finite = true
	var members := writer.members(properties)
	var size := ",".join(members).to_utf8_buffer().size() + "{}".length()
	var reason := Arguments.check_name("the event type", type)
	if type.begins_with("galoo."):
		reason = "the event type %s is reserved for Galoo" % type
	elif writer.error:
		reason = "the properties of %s are invalid: %s" % [type, writer.error]
	elif size > PROPERTIES_BYTES_MAX:
		reason = "the properties of %s have %d bytes; the limit is %d" % [type, size, PROPERTIES_BYTES_MAX]
	if reason:
		_callbacks.report("invalid_argument", reason, 1)
		return false

	_recorder.mutex.lock()
	var is_accepted := _is_open and _recorder.record(type, properties, members)
	_recorder.mutex.unlock()
	if is_accepted and writer.has_replaced:
		_callbacks.report("invalid_argument", "NaN or an infinity in the properties of %s was recorded as null" % type)
	return is_accepted


## Records further events for the player [param id], also after a restart. With a token, now or from
## [method set_token], the client also merges the anonymous id into that player.
func login(id: String, token := "") -> void:
	if _are_valid(id, token, false):
		_change(
			func() -> void:
				_recorder.log_in(id)
				if token:
					_recorder.set_token(id, token)
		)


## Ends the session and creates a new anonymous id, if a player is logged in.
func logout() -> void:
	_change(func() -> void: _recorder.log_out())


## Replaces the token of the player [param id], and starts a delivery. It logs no player in.
func set_token(id: String, token: String) -> void:
	if _are_valid(id, token, true):
		_change(func() -> void: _recorder.set_token(id, token))


## Writes the buffer to disk, and returns whether that has succeeded. It starts a delivery, but does not wait for it.
func flush() -> bool:
	_change(
		func() -> void:
			_recorder.tick()
			_recorder.release_start()
	)
	var is_written := _is_open and _worker.flush()
	_change(func() -> void: _recorder.is_delivery_requested = true)
	return is_written


## Records [code]pause[/code] and flushes. The client calls it when the application goes into the background.
func pause() -> void:
	_change(func() -> void: _recorder.pause_session())
	flush()


## Starts a session if none is open, ends a backoff and starts a delivery. The client calls it when the application is
## back in the foreground.
func resume() -> void:
	_change(
		func() -> void:
			_recorder.resume_session()
			_recorder.is_backoff_reset = true
			_recorder.is_delivery_requested = true
	)


## Deletes all events, ids and tokens on the device. Until [method opt_in], the client records and sends nothing.
func opt_out() -> void:
	if _is_open:
		_worker.set_opted_out(true)


## Ends an opt-out, with a new anonymous id and a new session.
func opt_in() -> void:
	if _is_open:
		_worker.set_opted_out(false)


## Ends the session, flushes, and delivers for at most 2 seconds. The client calls it when the game quits.
func close() -> void:
	if not _is_open:
		return
	_recorder.mutex.lock()
	_recorder.end_session()
	_is_open = false
	_recorder.mutex.unlock()

	_worker.close()
	_open_directories.erase(_directory)
	set_process_internal(false)
	_callbacks.cancel_token_request()
	_callbacks.dispatch()


func _open(options: Dictionary, callbacks: Callbacks) -> Error:
	var parsed := ClientOptions.new()
	var reason := parsed.configure(options)
	if _recorder != null:
		reason = "this client has been opened before; create a new one"
	elif not is_inside_tree():
		reason = "the client must be in the scene tree before it is opened"
	if reason:
		callbacks.report("invalid_argument", reason)
		return ERR_INVALID_PARAMETER
	if _open_directories.has(parsed.directory):
		callbacks.report("storage", "another client uses the directory " + parsed.directory)
		return ERR_ALREADY_IN_USE
	var queue := Queue.new(parsed.directory, parsed.queue_bytes_max, callbacks)
	reason = queue.open()
	if reason:
		callbacks.report("storage", reason)
		return ERR_FILE_CANT_OPEN

	# Only queued events depend on the stored offset.
	var offset_ms: int = 0 if queue.segments.is_empty() else JsonReader.member(queue.loaded_state, "clock_offset_ms", 0)
	var clock := Clock.new(options.get("clock", Callable()), offset_ms, queue.newest_time_ms)
	_recorder = Recorder.new(clock, parsed.properties, callbacks, parsed.send_interval_ms)
	_recorder.queued_count = queue.event_count()
	if queue.is_opted_out():
		_recorder.opt_out()
	else:
		_recorder.players.restore(queue.loaded_state)
		_recorder.start_session()
		if parsed.player_id:
			_recorder.log_in(parsed.player_id)

	var delivery := Delivery.new(_recorder, queue, Connection.new(parsed.endpoint), callbacks, parsed.ingest_key)
	_worker = Worker.new(_recorder, queue, delivery, parsed.send_interval_ms)
	_callbacks = callbacks
	_directory = parsed.directory
	_open_directories.append(_directory)
	_is_open = true

	# Callbacks must also run while the scene tree is paused.
	process_mode = PROCESS_MODE_ALWAYS
	set_process_internal(true)
	if parsed.use_thread:
		_worker.start_thread()
	return OK


func _are_valid(id: String, token: String, needs_token: bool) -> bool:
	var reason := Arguments.check_name("the player id", id)
	if reason.is_empty() and (token or needs_token):
		reason = Arguments.check_header("the token", token)
	if reason and _is_open:
		_callbacks.report("invalid_argument", reason)
	return reason.is_empty()


## Runs [param action] with the recorder's mutex, if the client is open.
func _change(action: Callable) -> void:
	if _recorder != null:
		_recorder.mutex.lock()
		if _is_open:
			action.call()
		_recorder.mutex.unlock()


## Returns the result of [param getter], which runs with the recorder's mutex, or [param default] before [method open].
func _read(getter: Callable, default: Variant) -> Variant:
	if _recorder == null:
		return default
	_recorder.mutex.lock()
	var value: Variant = getter.call()
	_recorder.mutex.unlock()
	return value
