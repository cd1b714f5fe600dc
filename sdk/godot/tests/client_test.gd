extends "suite.gd"
## Tests the parts of [GalooClient] that are particular to Godot, or that a conformance driver cannot reach.

const ClientOptions := preload("res://addons/galoo/internal/client_options.gd")

## The arguments of each call of `on_error`.
var _errors: Array[Array] = []


func test_the_client_follows_the_application_and_runs_in_a_paused_tree() -> void:
	var client := _open()
	get_tree().paused = true
	get_tree().root.propagate_notification(NOTIFICATION_APPLICATION_PAUSED)
	get_tree().root.propagate_notification(NOTIFICATION_APPLICATION_RESUMED)
	client.record("")
	await wait_until(func() -> bool: return _lost("invalid_argument") == 1)
	get_tree().paused = false
	remove_child(client)
	expect(client.record("late"), false)
	client.free()

	await _drain(_open())
	expect(await _stored_types(), ["login", "pause", "logout", "login"])


func test_properties_are_copied_and_keep_their_values() -> void:
	var client := _open()
	var controls := ""
	for code in range(1, 0x21):
		controls += char(code)
	var properties := {&"id": (1 << 53) + 1, "text": controls + "😀%s", "list": PackedInt32Array([1]), &"build": &"own"}
	expect(client.record("values", properties), true)
	expect(properties.size(), 4)
	properties["id"] = 0
	expect(client.record("vector", {"position": Vector2.ONE}), false)
	await _drain(client)

	expect_text(await backend("/scan", JSON.stringify({"player_id": id})), '"id":9007199254740993')
	var stored: Dictionary = (await stored_events())[1]["properties"]
	expect([stored["text"], stored["list"], stored["build"]], [controls + "😀%s", [1.0], "own"])
	expect_text(_errors[0][1], "Vector2")


func test_threads_record_and_flush_at_once() -> void:
	var client := _open()
	var record := func(i: int) -> void:
		client.record("step", {"i": i})
		if i % 50 == 0:
			client.flush()
	WorkerThreadPool.wait_for_group_task_completion(WorkerThreadPool.add_group_task(record, 900, 4, true))
	await _drain(client)

	var steps := (await stored_events()).slice(1)
	var numbers := steps.map(func(event: Dictionary) -> int: return int(event["properties"]["i"]))
	numbers.sort()
	expect(numbers, range(900))


func test_a_full_buffer_refuses_events_and_counts_them() -> void:
	var client := _open({"use_thread": false, "url": setting["offline"]})
	client.flush()
	var accepted := 0
	for i in 10_500:
		accepted += int(client.record("step"))
	expect([accepted, client.pending], [10_000, 10_001])
	client.close()
	# The logout is lost too.
	expect(_lost("queue_full"), 501)
	expect(_errors.size() < 110, true)


func test_a_failed_write_loses_nothing() -> void:
	var client := _open({"use_thread": false})
	client.record("first")
	expect(client.flush(), true)
	# The limit lets a write succeed in part, as a full disk does.
	_limit_file_size("1000")
	client.record("second", {"padding": "x".repeat(2000)})
	expect([client.flush(), client.flush(), client.pending], [false, false, 3])
	_limit_file_size("unlimited")
	await _drain(client)

	expect(await _stored_types(), ["login", "first", "second"])
	expect(_errors.map(func(error: Array) -> Array: return [error[0], error[2]]), [["storage", 0]])


func test_a_silent_server_delays_neither_a_flush_nor_the_end() -> void:
	var server := TCPServer.new()
	server.listen(0, "127.0.0.1")
	var client := _open({"url": "http://127.0.0.1:%d" % server.get_local_port()})
	await wait_until(server.is_connection_available)
	client.record("step")
	expect(client.flush(), true)
	client.close()
	# A call that had waited for the request would have reported its timeout.
	expect(_errors, [])

	await _drain(_open())
	expect(await _stored_types(), ["login", "step", "logout", "login"])


func test_an_interrupted_opt_out_is_completed() -> void:
	_open({"url": setting["offline"]}).close()
	FileAccess.open(_directory().path_join("opted-out"), FileAccess.WRITE).close()
	var client := _open()
	expect([client.flush(), client.is_opted_out, client.pending, client.anonymous_id], [true, true, 0, ""])
	expect(DirAccess.get_files_at(_directory()), PackedStringArray(["opted-out"]))


func test_a_segment_that_another_process_extends_is_sent_again() -> void:
	var writer := _open({"use_thread": false, "ingest_key": ""})
	writer.record("first")
	writer.flush()
	# Through a link, a second client can share the directory, as another process could.
	var link := _directory() + "-link"
	DirAccess.open("user://").create_link(ProjectSettings.globalize_path(_directory()), link)
	var sender := _open({"use_thread": false, "directory": link})
	var delivery: Variant = sender._worker._delivery
	await wait_until(func() -> bool: return delivery._request != null and delivery._request.id == id)
	writer.record("second")
	writer.flush()
	await _drain(sender)

	var types := await _stored_types()
	types.sort()
	expect(types, ["first", "login", "login", "second"])


func test_invalid_options_name_their_cause() -> void:
	var cases := [
		[{"ingest_kye": "x"}, "ingest_kye"],
		[{"send_interval_ms": 1.5}, "must have the type int"],
		[{"send_interval_ms": 99}, "at least 100"],
		[{"url": "127.0.0.1:7481"}, "the option url"],
		[{"url": "http://127.0.0.1:99999"}, "65535"],
		[{"url": "https://localhost", "ca_file": "user://missing.crt"}, "missing.crt"],
		[{"ingest_key": "a b"}, "visible ASCII"],
		[{"directory": "res://queue"}, "user://"],
		[{"build": "x".repeat(257)}, "257 bytes"],
	]
	for case: Array in cases:
		expect(_new_client().open(_options(case[0])), ERR_INVALID_PARAMETER)
		expect_text(_errors.pop_back()[1], case[1])

	# Parsing the options opens no connection.
	var remote := {"url": "http://127.0.0.1.invalid/prefix/", "game": "rpg"}
	expect_text(ClientOptions.new().configure(remote), "plaintext")
	var parsed := ClientOptions.new()
	expect(parsed.configure(remote.merged({"allow_plaintext_credentials": true})), "")
	expect([parsed.endpoint.port, parsed.endpoint.game_path], [80, "/prefix/v1/games/rpg"])


func test_a_client_opens_once_in_the_tree_and_owns_its_directory() -> void:
	var detached := GalooClient.new()
	expect([detached.open(_options()), detached.record("step"), detached.pending], [ERR_INVALID_PARAMETER, false, 0])
	detached.free()

	var client := _open()
	expect(client.open(_options()), ERR_INVALID_PARAMETER)
	expect(_new_client().open(_options({"directory": _directory() + "/"})), ERR_ALREADY_IN_USE)
	client.close()
	expect(_new_client().open(_options({"directory": _directory().path_join("state.v1")})), ERR_FILE_CANT_OPEN)


func test_locales_become_language_tags() -> void:
	var tags := ["de_DE", "zh_Hans_CN", "sr_RS@latin", "en", "C", "POSIX", ""].map(ClientOptions.language_tag)
	expect(tags, ["de-DE", "zh-Hans-CN", "sr-RS", "en", "und", "und", "und"])


func _directory() -> String:
	return "user://" + id


func _options(overrides := {}) -> Dictionary:
	var options := {"url": setting["url"], "game": setting["game"], "ingest_key": setting["ingest_key"]}
	options["directory"] = _directory()
	options["send_interval_ms"] = 100
	options["on_error"] = func(code: String, message: String, events: int) -> void:
		_errors.append([code, message, events])
	return options.merged(overrides, true)


func _new_client() -> GalooClient:
	var client := GalooClient.new()
	add_child(client)
	return client


## Opens a client, and logs this test's player in.
func _open(overrides := {}) -> GalooClient:
	var client := _new_client()
	expect(client.open(_options(overrides)), OK)
	client.login(id)
	return client


func _drain(client: GalooClient) -> void:
	await wait_until(func() -> bool: return client.pending == 0)


func _stored_types() -> Array:
	return (await stored_events()).map(func(event: Dictionary) -> String: return event["event_type"])


func _lost(code: String) -> int:
	var count := 0
	for error in _errors:
		count += error[2] if error[0] == code else 0
	return count


func _limit_file_size(bytes: String) -> void:
	expect(OS.execute("prlimit", ["--pid", str(OS.get_process_id()), "--fsize=%s:" % bytes]), 0)
