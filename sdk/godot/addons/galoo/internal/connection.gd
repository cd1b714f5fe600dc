extends RefCounted
## An HTTP connection that carries one request at a time, and never blocks. It follows no redirect.
##
## Every request must be idempotent, because it is repeated if a reused connection turns out to be closed.

const Endpoint := preload("endpoint.gd")
const JsonReader := preload("json_reader.gd")
const Response := preload("response.gd")

const REQUEST_TIMEOUT_MS := 30_000
const COMPRESSED_BYTES_MIN := 1 << 10
const RESPONSE_BYTES_MAX := 64 << 20
## A mobile network forgets an idle connection without closing it, and a request on it would wait for its timeout.
const IDLE_MS_MAX := 25_000

## If valid, returns the time for the header Galoo-Sent-At-Ms. It is read once the connection is established, because
## the node adds every later delay to the corrected times of the events.
var clock: Callable

var _endpoint: Endpoint
var _http := HTTPClient.new()
var _method := HTTPClient.METHOD_POST
var _path := ""
var _headers := PackedStringArray()
var _body := PackedByteArray()
var _deadline_ms := 0
var _idle_since_ms := 0
var _is_reused := false
## Whether the request was passed to the current socket.
var _is_written := false
var _response: Response
var _received := PackedByteArray()


func _init(endpoint: Endpoint) -> void:
	_endpoint = endpoint


## Starts a POST to a route of the game, or a GET if [param body] is empty. Call [method poll] until it has ended.
func start(route: String, headers: PackedStringArray, body: PackedByteArray, timeout_ms := REQUEST_TIMEOUT_MS) -> void:
	_method = HTTPClient.METHOD_GET if body.is_empty() else HTTPClient.METHOD_POST
	_path = _endpoint.game_path + route
	# Godot's own Host header lacks the brackets of an IPv6 address.
	_headers = headers + PackedStringArray(["Host: " + _endpoint.authority, "Accept-Encoding: gzip"])
	_body = body
	if body.size() >= COMPRESSED_BYTES_MIN:
		_body = body.compress(FileAccess.COMPRESSION_GZIP)
		_headers.append("Content-Encoding: gzip")
	_deadline_ms = Time.get_ticks_msec() + timeout_ms
	_response = Response.new()
	_received = PackedByteArray()
	_is_written = false

	var is_recent := Time.get_ticks_msec() - _idle_since_ms < IDLE_MS_MAX
	_is_reused = is_recent and _http.get_status() == HTTPClient.STATUS_CONNECTED
	if not _is_reused:
		_connect()


## Advances the request. Returns its outcome, or null while it is in progress.
func poll() -> Response:
	if not _is_written:
		_write()
	elif _http.get_status() == HTTPClient.STATUS_REQUESTING:
		_http.poll()
	if _is_written and _http.has_response():
		_response.status = _http.get_response_code()
		# This clears the headers, which `has_response` would otherwise see during the next request.
		_response.read_date(_http.get_response_headers())

	if _response.status != 0:
		_read()
		if _received.size() > RESPONSE_BYTES_MAX:
			return abort("the response exceeds %d bytes" % RESPONSE_BYTES_MAX)
		if _http.get_status() != HTTPClient.STATUS_BODY:
			return _finish()
	elif _failure():
		if not _is_reused:
			_response.is_tls_failure = _http.get_status() == HTTPClient.STATUS_TLS_HANDSHAKE_ERROR
			return abort(_failure())
		_response.was_repeated = _is_written
		_is_reused = false
		_connect()
	# The timeout comes last, so that a response counts even if the game was suspended beyond the deadline.
	return abort("no response from %s in time" % _endpoint.authority) if Time.get_ticks_msec() > _deadline_ms else null


## Ends the request in progress, and returns its outcome.
func abort(reason: String) -> Response:
	close()
	_response.status = 0
	_response.failure = reason
	return _response


func close() -> void:
	_http.close()
	_body = PackedByteArray()
	_received = PackedByteArray()


func _connect() -> void:
	_is_written = false
	_http.close()
	# After an error, the status is one of those in `_failure`.
	_http.connect_to_host(_endpoint.host, _endpoint.port, _endpoint.tls)


func _write() -> void:
	_http.poll()
	if _http.get_status() == HTTPClient.STATUS_CONNECTED:
		_is_written = true
		_response.was_sent = true
		var headers := _headers.duplicate()
		if clock.is_valid():
			headers.append("Galoo-Sent-At-Ms: %d" % clock.call())
		if _http.request_raw(_method, _path, headers, _body) != OK:
			_http.close()


func _read() -> void:
	while _http.get_status() == HTTPClient.STATUS_BODY and _received.size() <= RESPONSE_BYTES_MAX:
		_http.poll()
		if _http.get_status() != HTTPClient.STATUS_BODY:
			return
		var chunk := _http.read_response_body_chunk()
		if chunk.is_empty():
			return
		_received.append_array(chunk)


func _finish() -> Response:
	# A browser decompresses by itself but keeps the header, so only the content is reliable.
	if _received.size() > 2 and _received[0] == 0x1f and _received[1] == 0x8b:
		_received = _received.decompress_dynamic(RESPONSE_BYTES_MAX, FileAccess.COMPRESSION_GZIP)
	# A truncated body is not valid JSON, so it needs no check of its own.
	_response.body = JsonReader.parse_object(_received)
	_body = PackedByteArray()
	_received = PackedByteArray()
	_idle_since_ms = Time.get_ticks_msec()
	return _response


## Returns the reason why the connection has failed, or an empty string.
func _failure() -> String:
	match _http.get_status():
		HTTPClient.STATUS_CANT_RESOLVE:
			return "cannot resolve " + _endpoint.host
		HTTPClient.STATUS_CANT_CONNECT:
			return "cannot connect to " + _endpoint.authority
		HTTPClient.STATUS_TLS_HANDSHAKE_ERROR:
			return "the TLS handshake with %s failed; check its certificate and ca_file" % _endpoint.authority
		HTTPClient.STATUS_DISCONNECTED, HTTPClient.STATUS_CONNECTION_ERROR:
			return "the connection to %s was lost" % _endpoint.authority
	return ""
