// Conversion between Go values and the JSON of the HTTP API.
//
// encoding/json alone would write the float 1.0 as an integer, replace invalid UTF-8, and read integers as float64.
// Encoding is deterministic, because the server compares the content of requests that have the same idempotency key.

package galoo

import (
	"bytes"
	"encoding"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// depthMax stops cyclic values. It exceeds the server's limit of 128 levels, because pointers also count.
const depthMax = 512

// The characters that JSON writes as a backslash and a letter, and those letters.
const escapedCharacters, escapeLetters = "\"\\\b\f\n\r\t", `"\bfnrt`

// object is a JSON object in a request.
type object map[string]any

// encodedValue is the result of encodeValue. Unlike a caller's json.RawMessage, it needs no validation.
type encodedValue json.RawMessage

// encodedList is a JSON array of values that this package has encoded, and that need no validation either.
type encodedList []json.RawMessage

var stringType = reflect.TypeFor[string]()

// setNonZero sets a field unless the value is the zero value of its type.
func (o object) setNonZero(name string, value any) {
	if !reflect.ValueOf(value).IsZero() {
		o[name] = value
	}
}

// setTime sets a field in Unix milliseconds unless the time is zero.
func (o object) setTime(name string, t time.Time) {
	if !t.IsZero() {
		o[name] = t.UnixMilli()
	}
}

// milliseconds rounds a duration down, but never to 0, which means a default or no limit in a request.
func milliseconds(d time.Duration) int64 {
	if ms := d.Milliseconds(); ms != 0 {
		return ms
	}
	return min(max(int64(d), -1), 1)
}

// optionalTime converts Unix milliseconds, and returns the zero time for nil.
func optionalTime(ms *int64) time.Time {
	if ms == nil {
		return time.Time{}
	}
	return time.UnixMilli(*ms).UTC()
}

// encodeValue encodes a cell value or a SQL parameter, with a wrapper if plain JSON cannot express its type.
func encodeValue(value any) (json.RawMessage, error) {
	switch value.(type) {
	case string, int64, int, bool:
		return appendAny(nil, value, 0)
	}
	v := reflect.ValueOf(value)
	for i := 0; i < depthMax && (v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface); i++ {
		if v.IsNil() || (v.Kind() == reflect.Pointer && v.Elem().Kind() == reflect.Struct) {
			break // The struct's MarshalJSON may have a pointer receiver.
		}
		v = v.Elem()
	}
	if v.IsValid() {
		if raw, ok := v.Interface().(json.RawMessage); ok {
			return encodeJSON(object{"$json": raw})
		}
		switch {
		case marshalsItself(v):
		case isBytes(v):
			return encodeJSON(object{"$bytes": base64.StdEncoding.EncodeToString(v.Bytes())})
		case v.CanFloat() && math.IsNaN(v.Float()):
			return encodeJSON(object{"$float": "NaN"})
		case v.CanFloat() && math.IsInf(v.Float(), 1):
			return encodeJSON(object{"$float": "Infinity"})
		case v.CanFloat() && math.IsInf(v.Float(), -1):
			return encodeJSON(object{"$float": "-Infinity"})
		case v.CanUint() && v.Uint() > math.MaxInt64:
			return nil, invalid("%d does not fit a signed 64-bit integer", v.Uint())
		}
	}
	data, err := encodeJSON(value)
	if name, _ := wrapper(data); name != "" {
		return encodeJSON(object{"$json": data})
	}
	return data, err
}

// encodeJSON encodes plain JSON, which has neither bytes nor non-finite floats.
func encodeJSON(value any) (json.RawMessage, error) {
	return appendAny(nil, value, 0)
}

// encodeRequest is like encodeJSON, but starts with room for a typical request.
func encodeRequest(request object) ([]byte, error) {
	return appendObject(make([]byte, 0, 256), request, 0)
}

// appendAny encodes the types that make up requests without reflection, which allocates for every member of a map.
func appendAny(out []byte, value any, depth int) ([]byte, error) {
	if depth > depthMax {
		return nil, tooDeep()
	}
	switch v := value.(type) {
	case string:
		return appendString(out, v)
	case int64:
		return strconv.AppendInt(out, v, 10), nil
	case int:
		return strconv.AppendInt(out, int64(v), 10), nil
	case bool:
		return strconv.AppendBool(out, v), nil
	case encodedValue:
		return append(out, v...), nil
	case object:
		return appendObject(out, v, depth)
	case map[string]any:
		return appendObject(out, v, depth)
	case []object:
		return appendList(out, v, func(out []byte, o object) ([]byte, error) { return appendObject(out, o, depth+1) })
	case []string:
		return appendList(out, v, appendString)
	case encodedList:
		return appendList(out, v, func(out []byte, e json.RawMessage) ([]byte, error) { return append(out, e...), nil })
	}
	return appendJSON(out, reflect.ValueOf(value), depth)
}

func appendObject(out []byte, o object, depth int) (_ []byte, err error) {
	names := make([]string, 0, 8)
	for name := range o {
		names = append(names, name)
	}
	slices.Sort(names)
	out = append(out, '{')
	for i, name := range names {
		if i > 0 {
			out = append(out, ',')
		}
		if out, err = appendString(out, name); err != nil {
			return nil, err
		}
		if out, err = appendAny(append(out, ':'), o[name], depth+1); err != nil {
			return nil, err
		}
	}
	return append(out, '}'), nil
}

func appendList[T any](out []byte, list []T, appendElement func([]byte, T) ([]byte, error)) (_ []byte, err error) {
	out = append(out, '[')
	for i, element := range list {
		if i > 0 {
			out = append(out, ',')
		}
		if out, err = appendElement(out, element); err != nil {
			return nil, err
		}
	}
	return append(out, ']'), nil
}

func appendJSON(out []byte, v reflect.Value, depth int) ([]byte, error) {
	var err error
	switch kind := v.Kind(); {
	case depth > depthMax:
		return nil, tooDeep()
	case !v.IsValid(), (kind == reflect.Pointer || kind == reflect.Interface) && v.IsNil():
		return append(out, "null"...), nil
	case v.Type() == stringType:
		return appendString(out, v.String())
	case kind == reflect.Interface:
		return appendAny(out, v.Interface(), depth+1)
	case marshalsItself(v):
	case kind == reflect.Pointer:
		return appendJSON(out, v.Elem(), depth+1)
	case kind == reflect.String && !utf8.ValidString(v.String()):
		return nil, invalidUTF8()
	case v.CanFloat():
		if math.IsNaN(v.Float()) || math.IsInf(v.Float(), 0) {
			return nil, invalid("lists, maps and event properties cannot contain %v", v.Float())
		}
		text := strconv.FormatFloat(v.Float(), 'g', -1, v.Type().Bits())
		if !strings.ContainsAny(text, ".e") {
			text += ".0"
		}
		return append(out, text...), nil
	case isBytes(v):
		return nil, invalid("lists, maps and event properties cannot contain bytes; encode them as a string")
	case kind == reflect.Slice, kind == reflect.Array:
		out = append(out, '[')
		for i := range v.Len() {
			if i > 0 {
				out = append(out, ',')
			}
			if out, err = appendJSON(out, v.Index(i), depth+1); err != nil {
				return nil, err
			}
		}
		return append(out, ']'), nil
	case kind == reflect.Map && v.Type().Key().Kind() == reflect.String:
		keys := v.MapKeys()
		slices.SortFunc(keys, func(a, b reflect.Value) int { return strings.Compare(a.String(), b.String()) })
		out = append(out, '{')
		for i, key := range keys {
			if i > 0 {
				out = append(out, ',')
			}
			if out, err = appendString(out, key.String()); err != nil {
				return nil, err
			}
			if out, err = appendJSON(append(out, ':'), v.MapIndex(key), depth+1); err != nil {
				return nil, err
			}
		}
		return append(out, '}'), nil
	}
	buffer := bytes.NewBuffer(out)
	encoder := json.NewEncoder(buffer)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v.Interface()); err != nil {
		return nil, invalid("%v", err)
	}
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n")), nil
}

// appendString writes the same bytes as a json.Encoder without HTML escaping, which costs several times as much.
func appendString(out []byte, s string) ([]byte, error) {
	if !utf8.ValidString(s) {
		return nil, invalidUTF8()
	}
	out = append(slices.Grow(out, len(s)+2), '"')
	copied := 0
	for i, r := range s {
		if r >= ' ' && r != '"' && r != '\\' && r != '\u2028' && r != '\u2029' {
			continue
		}
		out = append(out, s[copied:i]...)
		copied = i + utf8.RuneLen(r)
		if escape := strings.IndexRune(escapedCharacters, r); escape >= 0 {
			out = append(out, '\\', escapeLetters[escape])
		} else {
			out = fmt.Appendf(out, `\u%04x`, r)
		}
	}
	return append(append(out, s[copied:]...), '"'), nil
}

func tooDeep() error { return invalid("the value is cyclic or nested too deeply") }

func invalidUTF8() error { return invalid("a string is not valid UTF-8; store binary data as []byte") }

func isBytes(v reflect.Value) bool {
	return v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8
}

func marshalsItself(v reflect.Value) bool {
	switch v.Interface().(type) {
	case json.Marshaler, encoding.TextMarshaler:
		return true
	}
	return false
}

// wrapper returns the name and content of a $bytes, $float or $json wrapper, or "" for other JSON.
func wrapper(data json.RawMessage) (string, json.RawMessage) {
	// Most objects need no parsing, because their first name starts with neither a dollar sign nor an escape.
	members, isObject := bytes.CutPrefix(data, []byte("{"))
	members = bytes.TrimSpace(members)
	if !isObject || len(members) < 2 || (members[1] != '$' && members[1] != '\\') {
		return "", nil
	}
	var fields map[string]json.RawMessage
	if json.Unmarshal(data, &fields) != nil || len(fields) != 1 {
		return "", nil
	}
	name := slices.Collect(maps.Keys(fields))[0]
	if name != "$bytes" && name != "$float" && name != "$json" {
		return "", nil
	}
	return name, fields[name]
}

// decodeValue is the inverse of encodeValue.
func decodeValue(data json.RawMessage) (any, error) {
	switch name, content := wrapper(data); name {
	case "$bytes":
		var value []byte
		err := json.Unmarshal(content, &value)
		return value, err
	case "$float":
		return strconv.ParseFloat(strings.Trim(string(content), `"`), 64)
	case "$json":
		if content[0] != '{' && content[0] != '[' {
			return content, nil
		}
		return decodeJSON(content)
	}
	return decodeJSON(data)
}

// decodeJSON decodes a part of a valid document as plain JSON, in which wrappers have no meaning.
func decodeJSON(data json.RawMessage) (any, error) {
	// Most cells are strings or integers, for which a json.Decoder would cost more than the rest of the response.
	if s, isSimple := unquote(data); isSimple {
		return s, nil
	}
	if len(data) > 0 && (data[0] == '-' || '0' <= data[0] && data[0] <= '9') {
		return convertNumbers(json.Number(data)), nil
	}
	switch string(data) {
	case "null":
		return nil, nil
	case "true", "false":
		return data[0] == 't', nil
	}

	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	var value any
	err := decoder.Decode(&value)
	return convertNumbers(value), err
}

// unquote decodes a JSON string. It reports false for other values, for invalid UTF-8 and for escapes such as \u00e9.
func unquote(data []byte) (string, bool) {
	if len(data) < 2 || data[0] != '"' || data[len(data)-1] != '"' || !utf8.Valid(data) {
		return "", false
	}
	var s strings.Builder
	s.Grow(len(data) - 2)
	for rest := data[1 : len(data)-1]; ; {
		backslash := bytes.IndexByte(rest, '\\')
		if backslash < 0 {
			s.Write(rest)
			return s.String(), true
		}
		escape := strings.IndexByte(escapeLetters, rest[backslash+1])
		if escape < 0 {
			return "", false
		}
		s.Write(rest[:backslash])
		s.WriteByte(escapedCharacters[escape])
		rest = rest[backslash+2:]
	}
}

func convertNumbers(value any) any {
	switch v := value.(type) {
	case json.Number:
		if n, err := v.Int64(); err == nil {
			return n
		}
		if f, err := v.Float64(); err == nil && strings.ContainsAny(string(v), ".eE") {
			return f
		}
	case []any:
		for i := range v {
			v[i] = convertNumbers(v[i])
		}
	case map[string]any:
		for key := range v {
			v[key] = convertNumbers(v[key])
		}
	}
	return value
}

// wireValue decodes a value that is part of a response.
type wireValue struct{ value any }

func (w *wireValue) UnmarshalJSON(data []byte) (err error) {
	w.value, err = decodeValue(data)
	return err
}

// wireProperties decodes event properties that are part of a response.
type wireProperties map[string]any

func (w *wireProperties) UnmarshalJSON(data []byte) error {
	value, err := decodeJSON(data)
	*w, _ = value.(map[string]any)
	return err
}
