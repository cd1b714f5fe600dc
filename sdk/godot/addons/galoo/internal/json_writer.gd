extends RefCounted
## Encodes values as JSON, and remembers the first one that it could not encode.
##
## [method JSON.stringify] writes invalid JSON for most control characters, and silently turns vectors, objects and
## non-finite floats into something else.

## Also ends the encoding of a collection that contains itself.
const DEPTH_MAX := 100

static var _control_character := RegEx.create_from_string("[\\x01-\\x1f]")

## The reason why the output is unusable, or an empty string.
var error := ""
## Whether NaN and infinities are encoded as null instead of failing, and whether that has happened.
var replaces_non_finite := false
var has_replaced := false


static func quote(text: String) -> String:
	var escaped := text.replace("\\", "\\\\").replace('"', '\\"')
	if _control_character.search(escaped) != null:
		for code in range(1, 0x20):
			escaped = escaped.replace(char(code), "\\u%04x" % code)
	return '"' + escaped + '"'


## Encodes plain JSON, in which an [int] has no fraction and a [float] always has a fraction or an exponent.
func encode(value: Variant, depth := 0) -> String:
	match typeof(value):
		TYPE_NIL:
			return "null"
		TYPE_BOOL, TYPE_INT:
			return str(value)
		TYPE_FLOAT:
			return JSON.stringify(value, "", false, true) if is_finite(value) else _non_finite(value)
		TYPE_STRING, TYPE_STRING_NAME:
			return quote(value)
		TYPE_DICTIONARY:
			return "{" + ",".join(members(value, depth)) + "}"
		TYPE_ARRAY, TYPE_PACKED_STRING_ARRAY, TYPE_PACKED_INT32_ARRAY, TYPE_PACKED_INT64_ARRAY:
			return _array(value, depth)
		TYPE_PACKED_FLOAT32_ARRAY, TYPE_PACKED_FLOAT64_ARRAY:
			return _array(value, depth)
	return fail("JSON has no %s; convert it to numbers, strings, arrays or dictionaries" % type_string(typeof(value)))


## Encodes each entry as [code]"name":value[/code].
func members(dictionary: Dictionary, depth := 0) -> PackedStringArray:
	var encoded := PackedStringArray()
	for key: Variant in dictionary:
		if not (key is String or key is StringName):
			fail("a dictionary has a key of the type %s; JSON needs strings" % type_string(typeof(key)))
		if not _can_descend(depth):
			break
		encoded.append(quote(key) + ":" + encode(dictionary[key], depth + 1))
	return encoded


## Encodes the value of a cell, with the wrappers of the HTTP API for the values that JSON lacks.
func encode_cell(value: Variant) -> String:
	if value is PackedByteArray:
		return '{"$bytes":"%s"}' % ("" if value.is_empty() else Marshalls.raw_to_base64(value))
	if value is float and not is_finite(value):
		return '{"$float":"%s"}' % ("NaN" if is_nan(value) else "Infinity" if value > 0 else "-Infinity")
	# The game's dictionary may itself look like a wrapper.
	return '{"$json":%s}' % encode(value) if value is Dictionary else encode(value)


## Notes an error, and returns a placeholder for the value.
func fail(reason: String) -> String:
	if error.is_empty():
		error = reason
	return "null"


func _non_finite(value: float) -> String:
	has_replaced = replaces_non_finite
	return "null" if replaces_non_finite else fail("JSON has no %s" % value)


func _array(elements: Variant, depth: int) -> String:
	var encoded := PackedStringArray()
	for element: Variant in elements:
		if not _can_descend(depth):
			break
		encoded.append(encode(element, depth + 1))
	return "[" + ",".join(encoded) + "]"


func _can_descend(depth: int) -> bool:
	if depth >= DEPTH_MAX:
		fail("a value is nested more than %d levels deep, or contains itself" % DEPTH_MAX)
	return error.is_empty()
