extends RefCounted
## The files of a game client: the segments of its queue, its state and its opt-out. The worker's mutex guards it.
##
## Godot can neither sync a file nor lock a directory. The queue therefore confirms a write by the file's size, and does
## not overwrite or delete lines that a second process has added.

const Callbacks := preload("callbacks.gd")
const JsonReader := preload("json_reader.gd")
const Lines := preload("lines.gd")

const SEGMENT_BYTES_MAX := 64 << 10
## Only a corrupt file is larger. Its remainder counts as one incomplete line.
const READ_BYTES_MAX := 1 << 20
const SEGMENT_SUFFIX := ".v1.queue"
const STATE_FILE := "state.v1"
const NEW_STATE_FILE := "state.v1.new"
const OPT_OUT_FILE := "opted-out"


## One file of the queue, which is sent as one batch unless a proxy refuses that.
class Segment:
	var path := ""
	## The player or the anonymous id of all its events.
	var id := ""
	var size := 0
	var line_count := 0
	## The number of its first events that this run has delivered, in batches smaller than the segment.
	var delivered_count := 0
	## Whether it takes no further events.
	var is_sealed := true


## The segments, oldest first.
var segments: Array[Segment] = []
## The time of the newest event that an earlier run has left.
var newest_time_ms := 0
## The state that an earlier run has left, or an empty dictionary.
var loaded_state := {}

var _directory: String
var _bytes_max: int
var _callbacks: Callbacks
var _last_number := 0
## Whether the last write has failed. Only the first of a series of failures is reported.
var _is_failing := false


func _init(directory: String, bytes_max: int, callbacks: Callbacks) -> void:
	_directory = directory
	_bytes_max = bytes_max
	_callbacks = callbacks


## Loads the files. Returns the reason why the directory is unusable, or an empty string.
func open() -> String:
	var probe := _directory.path_join(NEW_STATE_FILE)
	if DirAccess.make_dir_recursive_absolute(_directory) != OK or FileAccess.open(probe, FileAccess.WRITE) == null:
		return "cannot write to the directory %s" % _directory
	DirAccess.remove_absolute(probe)
	if is_opted_out():
		return ""

	# An unreadable state may be intact, so a new anonymous id must not replace it.
	var state_path := _directory.path_join(STATE_FILE)
	if FileAccess.file_exists(state_path):
		var file := FileAccess.open(state_path, FileAccess.READ)
		if file == null:
			return "cannot read %s: %s" % [state_path, error_string(FileAccess.get_open_error())]
		loaded_state = Lines.last_object(_content(file))
		if loaded_state.is_empty():
			_callbacks.report("corrupt", "%s is corrupt, so the device has a new anonymous id" % state_path)

	var numbers: Array[int] = []
	for name in DirAccess.get_files_at(_directory):
		var number := name.left(18).get_slice(".", 0).to_int()
		if number > 0 and name == _segment_name(number):
			numbers.append(number)
	numbers.sort()
	for number in numbers:
		_last_number = number
		_load_segment(_directory.path_join(_segment_name(number)))
	return ""


func is_opted_out() -> bool:
	return FileAccess.file_exists(_directory.path_join(OPT_OUT_FILE))


func event_count() -> int:
	var count := 0
	for segment in segments:
		count += segment.line_count
	return count


func has_events_of(id: String) -> bool:
	return segments.any(func(segment: Segment) -> bool: return segment.id == id)


## Stores the player's choice, and deletes the segments and the state. Returns whether it has succeeded.
func store_choice(has_opted_out: bool) -> bool:
	# The marker is created first and deleted last, so that the next run completes an interrupted deletion.
	var marker := _directory.path_join(OPT_OUT_FILE)
	var is_stored := not has_opted_out or is_opted_out() or _write(marker, 0, PackedByteArray())
	segments.clear()
	for name in DirAccess.get_files_at(_directory):
		if name.ends_with(SEGMENT_SUFFIX) or name in [STATE_FILE, NEW_STATE_FILE]:
			is_stored = _delete(_directory.path_join(name)) and is_stored
	return is_stored and (has_opted_out or _delete(marker))


## Replaces the state. Returns whether it has succeeded.
func store_state(json: String) -> bool:
	var new_path := _directory.path_join(NEW_STATE_FILE)
	if not _write(new_path, 0, Lines.encode(json)):
		return false
	var error := DirAccess.rename_absolute(new_path, _directory.path_join(STATE_FILE))
	return error == OK or _fail("cannot rename %s: %s" % [new_path, error_string(error)])


## Appends events, whose ids are in [param ids]. Returns the number that it has written before a failure.
func append(events: PackedStringArray, ids: PackedStringArray) -> int:
	var written := 0
	while written < events.size():
		# Fill one segment, so that it needs one write.
		var content := Lines.encode(events[written])
		var segment := _segment_for(ids[written], content.size())
		var end := written + 1
		while end < events.size() and ids[end] == segment.id:
			var line := Lines.encode(events[end])
			if segment.size + content.size() + line.size() > SEGMENT_BYTES_MAX:
				break
			content.append_array(line)
			end += 1

		if not _write(segment.path, segment.size, content):
			segment.is_sealed = true
			break
		_is_failing = false
		if segment.size == 0:
			segments.append(segment)
		segment.size += content.size()
		segment.line_count += end - written
		written = end
		_trim()
	return written


## Seals a segment and returns its undelivered events. If it has none or is unreadable, it leaves the queue.
func read(segment: Segment) -> Array[PackedByteArray]:
	segment.is_sealed = true
	var file := FileAccess.open(segment.path, FileAccess.READ)
	if file == null:
		# A second process may have delivered the file. Otherwise the next run tries again.
		var error := FileAccess.get_open_error()
		if error != ERR_FILE_NOT_FOUND:
			_callbacks.report("storage", "cannot read %s: %s" % [segment.path, error_string(error)])
		segments.erase(segment)
		return []
	var content := _content(file)
	segment.size = file.get_length()
	segment.line_count = Lines.count(content)
	file.close()

	var events := Lines.decode(content)
	if events.size() <= segment.delivered_count:
		remove(segment, events.size())
	return events.slice(segment.delivered_count)


## Deletes a segment after its [param intact_count] intact events have been handled, and reports its other lines.
func remove(segment: Segment, intact_count: int) -> void:
	# `_trim` may have deleted it during its request.
	if not segments.has(segment):
		return
	if _size(segment.path) > segment.size:
		# A second process has appended to it. The next batch has those events.
		return
	segments.erase(segment)
	_delete(segment.path)
	if segment.line_count > intact_count:
		_callbacks.report("corrupt", "%s has corrupt lines" % segment.path, segment.line_count - intact_count)


static func _segment_name(number: int) -> String:
	return "%010d%s" % [number, SEGMENT_SUFFIX]


static func _content(file: FileAccess) -> PackedByteArray:
	return file.get_buffer(mini(file.get_length(), READ_BYTES_MAX))


## Returns a file's size, or -1 if it is missing.
static func _size(path: String) -> int:
	var file := FileAccess.open(path, FileAccess.READ)
	return -1 if file == null else file.get_length()


func _load_segment(path: String) -> void:
	var file := FileAccess.open(path, FileAccess.READ)
	if file == null:
		var error := FileAccess.get_open_error()
		if error != ERR_FILE_NOT_FOUND:
			_callbacks.report("storage", "cannot read %s: %s" % [path, error_string(error)])
		return
	var content := _content(file)
	var segment := Segment.new()
	segment.path = path
	segment.size = file.get_length()
	segment.line_count = Lines.count(content)
	segments.append(segment)
	file.close()

	# `open` runs on the main thread, so it verifies only one line. The worker verifies the others before sending them.
	var newest := Lines.last_object(content)
	segment.id = JsonReader.member(newest, "player_id", "")
	newest_time_ms = maxi(newest_time_ms, JsonReader.member(newest, "event_time_ms", 0))
	if content.is_empty():
		# A second process may be about to write its first line.
		segments.erase(segment)
	elif segment.id.is_empty():
		remove(segment, 0)


## Returns the newest segment if it can take a line, and otherwise a new one that is not in the queue yet.
func _segment_for(id: String, line_size: int) -> Segment:
	if not segments.is_empty():
		var newest := segments[-1]
		var is_open := not newest.is_sealed and newest.id == id and newest.size + line_size <= SEGMENT_BYTES_MAX
		if is_open and _size(newest.path) == newest.size:
			return newest

	var segment := Segment.new()
	segment.id = id
	segment.is_sealed = false
	while segment.path.is_empty() or FileAccess.file_exists(segment.path):
		_last_number += 1
		segment.path = _directory.path_join(_segment_name(_last_number))
	return segment


## Deletes the oldest segments while the queue exceeds its limit.
func _trim() -> void:
	var size := 0
	for segment in segments:
		size += segment.size
	while size > _bytes_max:
		var oldest: Segment = segments.pop_front()
		size -= oldest.size
		_delete(oldest.path)
		_callbacks.report("queue_full", "the queue exceeds queue_bytes_max, %d" % _bytes_max, oldest.line_count)


## Writes at the end of a file of [param offset] bytes, or creates the file. A failed write is undone if possible.
func _write(path: String, offset: int, content: PackedByteArray) -> bool:
	var file := FileAccess.open(path, FileAccess.WRITE if offset == 0 else FileAccess.READ_WRITE)
	if file == null:
		return _fail("cannot open %s: %s" % [path, error_string(FileAccess.get_open_error())])
	file.seek(offset)
	var is_written := file.store_buffer(content)
	file.close()
	# Godot ignores an error of the last buffered part, such as a full disk.
	if is_written and _size(path) == offset + content.size():
		return true

	# A partial line would be reported as a lost event, although that is still in the buffer.
	if offset == 0:
		DirAccess.remove_absolute(path)
	else:
		file = FileAccess.open(path, FileAccess.READ_WRITE)
		if file != null:
			file.resize(offset)
	return _fail("cannot write %s; the disk may be full" % path)


func _delete(path: String) -> bool:
	return not FileAccess.file_exists(path) or DirAccess.remove_absolute(path) == OK or _fail("cannot delete " + path)


## Reports a failure, and returns false.
func _fail(message: String) -> bool:
	if not _is_failing:
		_callbacks.report("storage", message)
	_is_failing = true
	return false
