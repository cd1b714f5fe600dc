extends RefCounted
## The forward jumps of the client clock in this run.
##
## A jump is either sleep or a change of the device's clock. Only a change alters the clock's error, which the node's
## responses reveal. Events from before a change are then moved by it, so that the node's correction restores them.

## The node ignores a smaller error of the clock.
const JUMP_MS_MIN := 60_000
## A measured error includes the latency of its request.
const TOLERANCE_MS := 30_000
const JUMPS_MAX := 16
const TIME_MEMBER := ',"event_time_ms":'

## The size of each jump by a time within it, which separates the events before and after it.
var _unexplained: Dictionary[int, int] = {}
var _changes: Dictionary[int, int] = {}
var _has_error := false
var _error_ms := 0


func add(from_ms: int, size_ms: int) -> void:
	_push(_unexplained, from_ms + TOLERANCE_MS, size_ms)


## Returns whether no event may be sent before [method measure] has explained a jump.
func needs_node_time() -> bool:
	return not _unexplained.is_empty()


## Notes the node's time at a request. If that is 0, all jumps count as sleep.
func measure(sent_at_ms: int, node_ms: int) -> void:
	var times := _unexplained.keys()
	if not times.is_empty() and times[-1] > sent_at_ms:
		return
	var change_ms := 0 if node_ms == 0 else _change_of(sent_at_ms - node_ms)
	while not times.is_empty() and change_ms > TOLERANCE_MS:
		var at_ms: int = times.pop_back()
		var size_ms := _unexplained[at_ms]
		_push(_changes, at_ms, size_ms if change_ms > size_ms - TOLERANCE_MS else change_ms)
		change_ms -= size_ms
	_unexplained.clear()
	_has_error = node_ms != 0
	_error_ms = sent_at_ms - node_ms


## Gives an event's JSON the time that it would have if the clock had always had its present error.
func correct(event: PackedByteArray) -> PackedByteArray:
	if _changes.is_empty():
		return event
	# The id and the type come first, and their quotes are escaped, so the first match is the event's own member.
	var text := event.get_string_from_utf8()
	var start := text.find(TIME_MEMBER) + TIME_MEMBER.length()
	var end := text.find(",", start)
	var time_ms := text.substr(start, end - start).to_int()
	var corrected_ms := time_ms
	for at_ms in _changes:
		corrected_ms += _changes[at_ms] if time_ms < at_ms else 0
	return (text.left(start) + str(corrected_ms) + text.substr(end)).to_utf8_buffer()


static func _push(jumps: Dictionary[int, int], at_ms: int, size_ms: int) -> void:
	jumps[at_ms] = size_ms
	if jumps.size() > JUMPS_MAX:
		jumps.erase(jumps.keys()[0])


func _change_of(error_ms: int) -> int:
	if _has_error:
		return error_ms - _error_ms
	# Without an earlier measurement, only an error as large as the jumps shows that the clock was right before.
	var total_ms := 0
	for at_ms in _unexplained:
		total_ms += _unexplained[at_ms]
	return total_ms if absi(error_ms - total_ms) < TOLERANCE_MS else 0
