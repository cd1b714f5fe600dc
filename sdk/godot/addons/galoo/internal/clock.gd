extends RefCounted
## The client clock: the device's clock plus an offset that cancels changes of the device's clock.
##
## The node corrects the times of a batch by the error of this clock at sending, so the error must stay constant while
## events are queued.

const ClockJumps := preload("clock_jumps.gd")

const STEP_BACK_MS_MAX := 10_000
## A smaller step forward may be sleep, during which the monotonic clock stops.
const STEP_FORWARD_MS_MAX := 30 * 24 * 3600 * 1000
## The node rejects some earlier times, because they look like seconds.
const TIME_MS_MIN := 1_000_000_000_000

var offset_ms: int
## The smaller steps forward, which the offset does not cancel.
var jumps := ClockJumps.new()

var _device_clock: Callable
var _previous_ms: int
var _previous_ticks_ms := Time.get_ticks_msec()


## [param device_clock] may be invalid, which selects the system's. The first reading is at least [param start_ms_min].
func _init(device_clock: Callable, stored_offset_ms: int, start_ms_min: int) -> void:
	_device_clock = device_clock
	var device_ms := _device_ms()
	_previous_ms = maxi(device_ms + stored_offset_ms, maxi(start_ms_min, TIME_MS_MIN))
	offset_ms = _previous_ms - device_ms


## Returns Unix milliseconds. It may change [member offset_ms].
func now_ms() -> int:
	var ticks_ms := Time.get_ticks_msec()
	var expected_ms := _previous_ms + ticks_ms - _previous_ticks_ms
	var step_ms := _device_ms() + offset_ms - expected_ms
	if step_ms < -STEP_BACK_MS_MAX or step_ms > STEP_FORWARD_MS_MAX:
		offset_ms -= step_ms
		step_ms = 0
	elif step_ms > ClockJumps.JUMP_MS_MIN:
		jumps.add(expected_ms, step_ms)
	_previous_ms = expected_ms + step_ms
	_previous_ticks_ms = ticks_ms
	return _previous_ms


func _device_ms() -> int:
	return _device_clock.call() if _device_clock.is_valid() else int(Time.get_unix_time_from_system() * 1000)
