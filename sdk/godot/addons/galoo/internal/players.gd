extends RefCounted
## The ids of a device, their pending merges and the players' tokens. The recorder's mutex guards it.

const JsonReader := preload("json_reader.gd")

const ANONYMOUS_PREFIX := "device-"
const MERGES_MAX := 16
const TOKENS_MAX := 16
const TOKEN_REQUEST_INTERVAL_MS := 30_000

var anonymous_id := ""
## Whether the anonymous id has no events, so that a login needs no merge.
var is_unused := false
## Whether the game has passed a token on this device, in any run.
var has_tokens := false
## Empty unless a player is logged in.
var player_id := ""
## The player of each anonymous id that is not yet an alias, oldest first.
var merges: Dictionary[String, String] = {}

## The token of each player, oldest first.
var _tokens: Dictionary[String, String] = {}
## For each player with a token, the ids for which the node has refused that token.
var _denied_ids: Dictionary[String, Array] = {}
var _next_token_request_ms := 0


## Returns 128 random bits in hexadecimal.
static func random_id() -> String:
	return Crypto.new().generate_random_bytes(16).hex_encode()


## Loads the result of [method to_state]. Without an anonymous id in it, the device gets a new one.
func restore(state: Dictionary) -> void:
	anonymous_id = JsonReader.member(state, "anonymous_id", "")
	if anonymous_id.is_empty():
		log_out()
		return
	player_id = JsonReader.member(state, "player_id", "")
	is_unused = JsonReader.member(state, "is_unused", false)
	has_tokens = JsonReader.member(state, "has_tokens", false)
	for merge: Variant in JsonReader.member(state, "merges", []):
		merges[JsonReader.member(merge, "anonymous_id", "")] = JsonReader.member(merge, "player_id", "")


## Returns the part that is stored on disk, which has no tokens.
func to_state() -> Dictionary:
	var stored_merges := []
	for id in merges:
		stored_merges.append({"anonymous_id": id, "player_id": merges[id]})
	return {
		"anonymous_id": anonymous_id,
		"player_id": player_id,
		"merges": stored_merges,
		"is_unused": is_unused,
		"has_tokens": has_tokens,
	}


## Returns the id that a new event belongs to.
func current_id() -> String:
	return player_id if player_id else anonymous_id


func log_in(id: String) -> void:
	player_id = id
	_next_token_request_ms = 0
	if not is_unused:
		merges[anonymous_id] = id
	if merges.size() > MERGES_MAX:
		merges.erase(merges.keys()[0])


func log_out() -> void:
	player_id = ""
	anonymous_id = ANONYMOUS_PREFIX + random_id()
	is_unused = true


func set_token(id: String, token: String) -> void:
	_remove_token(id)
	has_tokens = true
	_tokens[id] = token
	_denied_ids[id] = []
	if _tokens.size() > TOKENS_MAX:
		_remove_token(_tokens.keys()[0])
	if id == player_id:
		_next_token_request_ms = 0


## Returns the token for a player or an anonymous id, or an empty string.
func token_for(id: String) -> String:
	var player: String = merges.get(id, id)
	return _tokens[player] if _tokens.has(player) and not _denied_ids[player].has(id) else ""


## Returns whether the ingest key may send an id's events. It must not defeat a revocation or an erasure, but a game
## that cannot renew a token needs the key for its current player.
func permits_key(id: String, can_request_token: bool) -> bool:
	return id.begins_with(ANONYMOUS_PREFIX) or (not can_request_token and (id == player_id or not has_tokens))


## Discards a token that the node no longer accepts, unless it has been replaced.
func discard_token(token: String) -> void:
	var player: Variant = _tokens.find_key(token)
	if player != null:
		_remove_token(player)


## Stops using a token for one id, unless it has been replaced.
func deny(id: String, token: String) -> void:
	var player: String = merges.get(id, id)
	if _tokens.get(player, "") == token:
		_denied_ids[player].append(id)


## Returns the anonymous id of the current player's newest pending merge, or an empty string.
func newest_merge() -> String:
	var index := merges.values().rfind(player_id)
	return merges.keys()[index] if index >= 0 else ""


## Returns whether the game should be asked for the current player's token now, and if so delays the next request.
func take_token_request(has_events: bool) -> bool:
	var is_needed := not player_id.is_empty() and not _tokens.has(player_id) and (has_events or newest_merge() != "")
	if not is_needed or Time.get_ticks_msec() < _next_token_request_ms:
		return false
	_next_token_request_ms = Time.get_ticks_msec() + TOKEN_REQUEST_INTERVAL_MS
	return true


func _remove_token(id: String) -> void:
	_tokens.erase(id)
	_denied_ids.erase(id)
