// The frames of the call stream, which docs/reference/http.md specifies. Integers are big-endian.
//
//	call:  u32 id, u16 head length, u32 body length, head, body
//	reply: u32 id, u16 status, u16 head length, u32 body length, head, body

package galoo

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
)

const (
	callPrefixBytes  = 10
	replyPrefixBytes = 12
	// A request with a longer head or body uses plain HTTP, so that it does not delay other calls.
	callHeadBytesMax = 8 << 10
	callBodyBytesMax = 16 << 10
	// A longer reply breaks the stream. It fits the 4 MiB of a read, even if JSON escapes every byte.
	replyBytesMax = 32 << 20
)

// reply is the node's response to a call.
type reply struct {
	status            int
	route, retryAfter string
	body              []byte
}

// encodeCall overwrites a buffer with the frame of a request, whose id is 0. It fails if the head is too long.
func encodeCall(buffer []byte, out outgoing, headers []headerField) (frame []byte, ok bool) {
	frame = append(buffer[:0], make([]byte, callPrefixBytes)...)
	frame = append(frame, out.method...)
	frame = append(frame, ' ')
	frame = append(frame, out.path...)
	for _, h := range headers {
		frame = append(frame, '\n')
		frame = append(frame, h.name...)
		frame = append(frame, ": "...)
		frame = append(frame, h.value...)
	}
	headBytes := len(frame) - callPrefixBytes
	if headBytes > callHeadBytesMax {
		return nil, false
	}
	binary.BigEndian.PutUint16(frame[4:], uint16(headBytes))
	binary.BigEndian.PutUint32(frame[6:], uint32(len(out.body)))
	return append(frame, out.body...), true
}

func setCallID(frame []byte, id uint32) { binary.BigEndian.PutUint32(frame, id) }

// readReply reads the next frame of a message. The error is io.EOF only at the end of a complete message.
func readReply(message *bufio.Reader) (id uint32, r reply, err error) {
	prefix, err := message.Peek(replyPrefixBytes)
	if err == io.EOF && len(prefix) > 0 {
		return 0, reply{}, io.ErrUnexpectedEOF
	} else if err != nil {
		return 0, reply{}, err
	}
	id = binary.BigEndian.Uint32(prefix)
	r.status = int(binary.BigEndian.Uint16(prefix[4:]))
	headBytes := int(binary.BigEndian.Uint16(prefix[6:]))
	bodyBytes := binary.BigEndian.Uint32(prefix[8:])
	if bodyBytes > replyBytesMax {
		return 0, reply{}, fmt.Errorf("a reply has %d bytes; the limit is %d", bodyBytes, replyBytesMax)
	}
	message.Discard(replyPrefixBytes)

	data := make([]byte, headBytes+int(bodyBytes))
	if _, err := io.ReadFull(message, data); err != nil {
		return 0, reply{}, fmt.Errorf("incomplete reply: %w", err)
	}
	r.body = data[headBytes:]
	for line := range bytes.SplitSeq(data[:headBytes], []byte("\n")) {
		name, value, _ := bytes.Cut(line, []byte(":"))
		switch string(name) {
		case "galoo-route":
			r.route = string(bytes.TrimSpace(value))
		case "retry-after":
			r.retryAfter = string(bytes.TrimSpace(value))
		}
	}
	return id, r, nil
}
