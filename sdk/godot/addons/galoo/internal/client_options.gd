extends RefCounted
## The options of [method GalooClient.open], with their defaults.

const Arguments := preload("arguments.gd")
const Endpoint := preload("endpoint.gd")

const TYPES := {
	"ingest_key": TYPE_STRING,
	"player_id": TYPE_STRING,
	"directory": TYPE_STRING,
	"build": TYPE_STRING,
	"platform": TYPE_STRING,
	"locale": TYPE_STRING,
	"send_interval_ms": TYPE_INT,
	"queue_bytes_max": TYPE_INT,
	"use_thread": TYPE_BOOL,
	"on_token_needed": TYPE_CALLABLE,
	"on_error": TYPE_CALLABLE,
	"clock": TYPE_CALLABLE,
}
const SEND_INTERVAL_MS_MIN := 100
const QUEUE_BYTES_MIN := 256 << 10

var endpoint := Endpoint.new()
var ingest_key := ""
## Empty unless a player is to be logged in before the session starts.
var player_id := ""
## An absolute path of the operating system.
var directory := ""
## The automatic properties, except the session's id.
var properties := {}
var send_interval_ms := 10_000
var queue_bytes_max := 8 << 20
## A browser permits requests only on the main thread.
var use_thread := OS.has_feature("threads") and not OS.has_feature("web")


## Converts a locale of Godot, such as [code]sr_Latn_RS@extra[/code], to a BCP 47 tag.
static func language_tag(locale: String) -> String:
	var tag := RegEx.create_from_string(r"\A[a-z]{2,3}(?:[_-][A-Za-z0-9]{2,8})*(?=\z|[.@])").search(locale)
	return "und" if tag == null else tag.get_string().replace("_", "-")


## Returns the reason why the options are invalid, or an empty string.
func configure(options: Dictionary) -> String:
	var reason := Arguments.check_options(options, Endpoint.OPTION_TYPES.merged(TYPES))
	if reason:
		return reason

	var version := str(ProjectSettings.get_setting("application/config/version", ""))
	properties = {
		"platform": options.get("platform", OS.get_name().to_lower()),
		"build": options.get("build", version if version else "unknown"),
		"locale": options.get("locale", language_tag(OS.get_locale())),
	}
	ingest_key = options.get("ingest_key", "")
	player_id = options.get("player_id", "")
	send_interval_ms = options.get("send_interval_ms", send_interval_ms)
	queue_bytes_max = options.get("queue_bytes_max", queue_bytes_max)
	use_thread = use_thread and options.get("use_thread", true)
	var path: String = options.get("directory", "user://galoo/" + options.get("game", ""))
	directory = ProjectSettings.globalize_path(path).simplify_path()
	var is_writable_path := path.is_absolute_path() and not path.begins_with("res://")

	var reasons: Array[String] = [
		endpoint.configure(options),
		Arguments.check_header("ingest_key", ingest_key) if ingest_key else "",
		Arguments.check_name("player_id", player_id) if player_id else "",
		Arguments.check_minimum("send_interval_ms", send_interval_ms, SEND_INTERVAL_MS_MIN),
		Arguments.check_minimum("queue_bytes_max", queue_bytes_max, QUEUE_BYTES_MIN),
		"" if is_writable_path else "the directory '%s' must be an absolute path or start with user://" % path,
	]
	for name: String in properties:
		reasons.append(Arguments.check_name(name, properties[name]))
	return Arguments.first(reasons)
