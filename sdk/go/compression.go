// Compression of request bodies. net/http negotiates and decodes that of responses.

package galoo

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"sync"
)

// A smaller body fits in a few packets, so compressing it would only add latency.
const compressedBytesMin = 16 << 10

// Writers are reused, because each has about 1 MiB of tables.
var gzipWriters = sync.Pool{New: func() any {
	writer, _ := gzip.NewWriterLevel(io.Discard, gzip.BestSpeed) // Only an invalid level is an error.
	return writer
}}

// compress returns a large body in gzip format if that is smaller, and otherwise the body itself.
func compress(body []byte) (result []byte, isCompressed bool) {
	if len(body) < compressedBytesMin {
		return body, false
	}
	writer := gzipWriters.Get().(*gzip.Writer)
	defer gzipWriters.Put(writer)
	var compressed bytes.Buffer
	writer.Reset(&compressed)
	_, err := writer.Write(body)
	if errors.Join(err, writer.Close()) != nil || compressed.Len() >= len(body) {
		return body, false
	}
	return compressed.Bytes(), true
}
