package transfer

import (
	"encoding/base64"
	"encoding/json"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// exactBytes returns s in base64 if a JSON string cannot hold it, and otherwise "".
func exactBytes(s string) string {
	if utf8.ValidString(s) {
		return ""
	}
	return base64.StdEncoding.EncodeToString([]byte(s))
}

// writeJSON writes a Document, with extra fields only where it would otherwise mislead.
func writeJSON(w io.Writer, lines []Line, incomplete bool) error {
	type exactLine struct {
		Line
		GroupBase64    string `json:"group_base64,omitempty"`
		MetadataBase64 string `json:"metadata_base64,omitempty"`
	}
	doc := struct {
		Version    int32       `json:"version"`
		Incomplete bool        `json:"incomplete,omitempty"`
		Offsets    []exactLine `json:"offsets"`
	}{documentVersion, incomplete, make([]exactLine, len(lines))}
	for i, l := range lines {
		if l.NoLog && l.Store == registry.StorageRegistry {
			l.Metadata = noLogMetadata
		}
		doc.Offsets[i] = exactLine{l, exactBytes(l.Group), exactBytes(l.Metadata)}
	}
	var b strings.Builder
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(doc); err != nil {
		return err
	}
	_, err := io.WriteString(w, safetext.EscapeJSON(b.String()))
	return err
}
