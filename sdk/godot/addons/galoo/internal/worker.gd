extends RefCounted
## Writes the buffer to the queue and schedules deliveries, on its own thread or once per frame.
##
## Its mutex guards the queue and the delivery, and is taken before the recorder's. No step waits for the network, so
## the buffer reaches the disk during a slow request too, and [method flush] never waits for one.

const Delivery := preload("delivery.gd")
const JsonWriter := preload("json_writer.gd")
const Queue := preload("queue.gd")
const Recorder := preload("recorder.gd")

const WRITE_INTERVAL_MS := 1000
const CLOSE_MS_MAX := 2000
## Godot can wait neither for a socket nor for a semaphore with a timeout, so the thread polls.
const ACTIVE_POLL_MS := 4
const IDLE_POLL_MS := 50

var _mutex := Mutex.new()
var _thread: Thread
var _is_stopping := false
var _recorder: Recorder
var _queue: Queue
var _delivery: Delivery
var _send_interval_ms: int
var _last_delivery_ms := 0
var _last_write_ms := 0
var _last_tick_ms := Time.get_ticks_msec()
var _stored_state := ""
## Whether the files do not reflect the last opt-out or opt-in yet.
var _is_choice_pending: bool


func _init(recorder: Recorder, queue: Queue, delivery: Delivery, send_interval_ms: int) -> void:
	_recorder = recorder
	_queue = queue
	_delivery = delivery
	_send_interval_ms = send_interval_ms
	# A crash may have interrupted an opt-out.
	_is_choice_pending = recorder.is_opted_out


## Starts the thread. If that fails, [method step_without_thread] does its work.
func start_thread() -> void:
	_thread = Thread.new()
	if _thread.start(_run) != OK:
		_thread = null


func step_without_thread() -> void:
	if _thread == null:
		_mutex.lock()
		_step()
		_mutex.unlock()


## Writes the buffer on the calling thread, and returns whether it is on disk.
func flush() -> bool:
	_mutex.lock()
	var is_written := not _is_stopping and _write()
	_mutex.unlock()
	return is_written


func set_opted_out(is_opted_out: bool) -> void:
	_mutex.lock()
	_recorder.mutex.lock()
	var is_changed := is_opted_out != _recorder.is_opted_out
	if is_opted_out:
		_recorder.opt_out()
	else:
		_recorder.opt_in()
	_recorder.mutex.unlock()

	if is_changed and not _is_stopping:
		_is_choice_pending = true
		_delivery.cancel()
		_write()
	_mutex.unlock()


## Ends the thread, writes the buffer, and makes a last delivery on the calling thread.
func close() -> void:
	var deadline_ms := Time.get_ticks_msec() + CLOSE_MS_MAX
	_mutex.lock()
	_is_stopping = true
	_mutex.unlock()
	if _thread != null:
		_thread.wait_to_finish()

	_mutex.lock()
	_write()
	# A browser makes no progress on a request while the game blocks.
	_delivery.is_active = not OS.has_feature("web")
	while _delivery.is_active and Time.get_ticks_msec() < deadline_ms:
		_delivery.poll()
		OS.delay_msec(1)
	_delivery.cancel()
	# The delivery may have completed a merge.
	_write()
	_mutex.unlock()


func _run() -> void:
	# The events that follow `open` at once then share a batch with its login, which saves a request and keeps their
	# order if the node corrects their times.
	OS.delay_msec(IDLE_POLL_MS)
	while true:
		_mutex.lock()
		if _is_stopping:
			_mutex.unlock()
			return
		_step()
		var delay_ms := ACTIVE_POLL_MS if _delivery.is_active else IDLE_POLL_MS
		_mutex.unlock()
		OS.delay_msec(delay_ms)


func _step() -> void:
	var now_ms := Time.get_ticks_msec()
	_recorder.mutex.lock()
	if _recorder.is_backoff_reset:
		_recorder.is_backoff_reset = false
		_delivery.backoff.reset()
	if now_ms - _last_tick_ms >= WRITE_INTERVAL_MS:
		_last_tick_ms = now_ms
		_recorder.tick()
		if _recorder.is_start_released:
			_recorder.is_delivery_requested = true
	var is_due := _delivery.is_retry_pending or now_ms - _last_delivery_ms >= _send_interval_ms
	var can_start := not _delivery.is_active and _delivery.backoff.remaining_ms() == 0
	var is_starting := can_start and (is_due or _recorder.is_delivery_requested)
	if is_starting:
		_recorder.is_delivery_requested = false
		_recorder.is_start_released = false
	_recorder.mutex.unlock()

	if is_starting or now_ms - _last_write_ms >= WRITE_INTERVAL_MS:
		_write()
	if is_starting:
		_last_delivery_ms = now_ms
		_delivery.start()
	if _delivery.is_active:
		_delivery.poll()
		_update_counts(0)


## Writes the opt-out, the state and the buffer, each only after the one before. Returns whether all are on disk.
func _write() -> bool:
	_last_write_ms = Time.get_ticks_msec()
	var has_marker := _queue.is_opted_out()
	_recorder.mutex.lock()
	if has_marker and not _recorder.is_opted_out and not _is_choice_pending:
		# The player has opted out in another process.
		_recorder.opt_out()
		_is_choice_pending = true
		_delivery.cancel()
	# This reading notices a change of the device's clock, so that the offset is stored even if the game is idle.
	_recorder.clock.now_ms()
	var is_opted_out := _recorder.is_opted_out
	var state := _recorder.to_state()
	var events := _recorder.buffer.duplicate()
	var ids := _recorder.buffer_ids.duplicate()
	_recorder.mutex.unlock()

	if _is_choice_pending:
		_stored_state = ""
		_is_choice_pending = not _queue.store_choice(is_opted_out)
	if _is_choice_pending or is_opted_out:
		return not _is_choice_pending

	var state_json := JsonWriter.new().encode(state)
	if state_json != _stored_state:
		if not _queue.store_state(state_json):
			return false
		_stored_state = state_json

	var written := _queue.append(events, ids)
	_update_counts(written)
	return written == events.size()


## Removes the first [param written] events from the buffer, and publishes the number of events in the queue.
func _update_counts(written: int) -> void:
	var queued_count := _queue.event_count()
	_recorder.mutex.lock()
	if written > 0:
		_recorder.buffer = _recorder.buffer.slice(written)
		_recorder.buffer_ids = _recorder.buffer_ids.slice(written)
	_recorder.queued_count = queued_count
	_recorder.mutex.unlock()
