extends RefCounted
## The outcome of one HTTP request.

const JsonReader := preload("json_reader.gd")

const MONTHS: Array[String] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"]

static var _date := RegEx.create_from_string(r"\A(?i:date): *\w+, (\d\d) (\w+) (\d{4}) (\d\d:\d\d:\d\d) GMT")

## The HTTP status, or 0 if no response has arrived.
var status := 0
## The decoded body. It is empty unless the body is a JSON object.
var body := {}
## The reason why no response has arrived.
var failure := ""
## Whether the node may have received the request.
var was_sent := false
## Whether it was sent twice, so that the node may have received a copy whose response was lost.
var was_repeated := false
var is_tls_failure := false
## The header Date in Unix milliseconds, or 0.
var date_ms := 0


## Sets [member date_ms] from the lines of the response's header.
func read_date(headers: PackedStringArray) -> void:
	for header in headers:
		var found := _date.search(header)
		if found != null and found.strings[2] in MONTHS:
			var fields := [found.strings[3], MONTHS.find(found.strings[2]) + 1, found.strings[1], found.strings[4]]
			date_ms = 1000 * Time.get_unix_time_from_datetime_string("%s-%02d-%sT%s" % fields)


## Returns a member of the Galoo error in the body, or [param default].
func error(name: String, default: Variant) -> Variant:
	return JsonReader.member(body.get("error"), name, default)


## Returns the reason for a response that the caller cannot use.
func describe() -> String:
	return failure if status == 0 else error("message", "an unexpected response with the HTTP status %d" % status)
