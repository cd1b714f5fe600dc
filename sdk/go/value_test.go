package galoo

import (
	"encoding/json"
	"math"
	"testing"
)

func TestValuesRoundTrip(t *testing.T) {
	for text, value := range map[string]any{
		`null`: nil, `true`: true, `9007199254740993`: int64(9007199254740993), `1.0`: 1.0, `1e+300`: 1e300,
		`"<é>"`: "<é>", `{"$bytes":"AP8="}`: []byte{0, 255}, `{"$bytes":""}`: []byte{},
		`{"$float":"-Infinity"}`:         math.Inf(-1),
		`{"$json":5}`:                    json.RawMessage("5"),
		`{"$json":{"$bytes":"x"}}`:       map[string]any{"$bytes": "x"},
		`[{"$bytes":"x"}]`:               []any{map[string]any{"$bytes": "x"}},
		`{"a":[1,2.0],"b":null,"c":"d"}`: map[string]any{"c": "d", "b": nil, "a": []any{int64(1), 2.0}},
		`[18446744073709551616]`:         []any{json.Number("18446744073709551616")},
	} {
		equal(t, string(must(encodeValue(value))), text)
		equal(t, must(decodeValue([]byte(text))), value)
	}
	equal(t, math.IsNaN(must(decodeValue(must(encodeValue(math.NaN())))).(float64)), true)
}

func TestStringsAreEncodedAndDecodedLikeEncodingJSON(t *testing.T) {
	texts := []string{"", `\`, `\\"`, "a\u2028b\u2029", "é\ufffd😀", "<&>/"}
	for c := range rune(0x100) {
		texts = append(texts, "a"+string(c)+string(c)+"b")
	}
	type named string // Takes the general path.
	for _, text := range texts {
		encoded := must(encodeJSON(text))
		equal(t, string(encoded), string(must(encodeJSON(named(text)))))
		equal(t, must(decodeJSON(encoded)), any(text))
	}
	equal(t, must(decodeJSON([]byte(`"\/\ud83d\ude00"`))), any("/😀"))
	equal(t, must(decodeJSON([]byte("\"\xff\""))), any("\ufffd"))
}

func TestOtherTypesAreEncoded(t *testing.T) {
	for text, value := range map[string]any{
		`0.1`: float32(0.1), `[1.0]`: []float64{1}, `{"A":1}`: &struct{ A int }{1}, `null`: (*int)(nil),
		`[]`: []string(nil), `{"$bytes":"AQ=="}`: &[]byte{1},
	} {
		equal(t, string(must(encodeValue(value))), text)
	}
}

func TestLossyValuesAreRefused(t *testing.T) {
	cycle := map[string]any{}
	cycle["self"] = cycle
	var pointerCycle any
	pointerCycle = &pointerCycle
	for _, value := range []any{
		"\xff", map[string]int{"\xff": 1}, uint64(1 << 63), []any{math.NaN()}, []any{[]byte{1}}, cycle, pointerCycle,
		make(chan int), json.RawMessage("{"),
	} {
		_, err := encodeValue(value)
		equal(t, CodeOf(err), CodeInvalidArgument)
	}
}
