extends Node
## The game driver of sdk/conformance/README.md. If GALOO_NO_THREAD is set, the client works on the main thread.

## Only the script needs this internal class: Godot's parser would turn its integers into floats.
const JsonReader := preload("res://addons/galoo/internal/json_reader.gd")

var _client := GalooClient.new()
var _output := FileAccess.open(OS.get_environment("GALOO_OUTPUT"), FileAccess.READ_WRITE)
var _skew_ms := 0
var _tokens := []


func _ready() -> void:
	add_child(_client)
	_output.seek_end()
	for line in FileAccess.get_file_as_string(OS.get_environment("GALOO_SCRIPT")).split("\n", false):
		var command := JsonReader.parse_object(line.to_utf8_buffer())
		var result := {"done": command["op"]}
		if command["op"] == "open":
			if _open(command) != OK:
				get_tree().quit(1)
				return
		elif command["op"] == "record":
			result["accepted"] = _record(command)
		else:
			await _run(command)

		for property: String in ["anonymous_id", "player_id", "is_opted_out"]:
			result[property] = _client.get(property)
		_print(result)
		if command["op"] == "close":
			get_tree().quit()


func _open(command: Dictionary) -> Error:
	var options := command.duplicate()
	for name_of_driver: String in ["op", "skew_ms", "tokens"]:
		options.erase(name_of_driver)
	_skew_ms = command["skew_ms"]
	options["clock"] = func() -> int: return int(Time.get_unix_time_from_system() * 1000) + _skew_ms
	options["use_thread"] = not OS.has_environment("GALOO_NO_THREAD")
	options["on_error"] = _on_error
	if command.has("tokens"):
		_tokens = command["tokens"]
		options["on_token_needed"] = _on_token_needed
	return _client.open(options)


func _record(command: Dictionary) -> int:
	var properties: Dictionary = command["properties"]
	if command.has("nan"):
		properties[command["nan"]] = NAN
	var accepted := 0
	for i: int in command.get("count", 1):
		if command.has("count"):
			properties["i"] = i
		accepted += int(_client.record(command["type"], properties))
	return accepted


func _run(command: Dictionary) -> void:
	match command["op"]:
		"login":
			_client.login(command["player_id"], command.get("token", ""))
		"clock":
			_skew_ms = command["skew_ms"]
		"sleep":
			var end_ms: int = Time.get_ticks_msec() + command["ms"]
			while Time.get_ticks_msec() < end_ms:
				await get_tree().process_frame
		"drain":
			while _client.pending > 0:
				await get_tree().process_frame
			# The client makes its callbacks later in the frame than this signal.
			await get_tree().process_frame
		_:
			_client.call(command["op"])


func _on_error(code: String, message: String, events: int) -> void:
	_print({"error": code, "message": message, "events": events})


func _on_token_needed(player_id: String, anonymous_id: String) -> void:
	_print({"token_needed": player_id, "anonymous_id": anonymous_id})
	if not _tokens.is_empty():
		_client.set_token(player_id, _tokens.pop_front())


func _print(line: Dictionary) -> void:
	_output.store_line(JSON.stringify(line))
	_output.flush()
