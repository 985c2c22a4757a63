package users

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/urfave/cli/v3"
	"golang.org/x/term"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/textfile"
)

// readNewPassword returns the password in --password-file.
func readNewPassword(ctx context.Context, c *cli.Command) (string, error) {
	password, err := readPassword(ctx, c)
	switch {
	case err != nil:
		return "", err
	case password == "":
		return "", errors.New("the password is empty")
	case !utf8.ValidString(password) || strings.ContainsRune(password, 0):
		return "", errors.New("the password is not UTF-8 text, or UTF-16 with a byte-order mark; save it as UTF-8")
	case strings.ContainsAny(password, "\r\n"):
		return "", errors.New("more than one line: want only the password")
	case strings.TrimSpace(password) != password:
		output.Notice(c, "the password begins or ends with white space, which clients must send too")
	case strings.ContainsFunc(password, func(r rune) bool { return !unicode.IsPrint(r) }):
		output.Notice(c, "the password has an invisible character, which clients must send too")
	}
	return password, access.ValidatePassword(password)
}

func readPassword(ctx context.Context, c *cli.Command) (string, error) {
	if file := c.String("password-file"); file != "-" {
		return textfile.ReadPassword(file)
	}
	if in, ok := c.Reader.(*os.File); ok && terminal.Is(in) {
		return promptPassword(ctx, in, c.ErrWriter)
	}
	return textfile.ReadPasswordFrom(textfile.Borrow(ctx, c.Reader), "stdin")
}

// promptPassword reads a line without echo. In raw mode Ctrl-C ends the read instead of the
// process, so the terminal is restored.
func promptPassword(ctx context.Context, in *os.File, out io.Writer) (string, error) {
	state, err := term.MakeRaw(int(in.Fd()))
	if err != nil {
		return "", fmt.Errorf("turn off the terminal's echo: %w", err)
	}
	defer term.Restore(int(in.Fd()), state)
	password, err := term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{textfile.Borrow(ctx, in), out}, "").ReadPassword("password: ")
	if errors.Is(err, io.EOF) {
		fmt.Fprint(out, "\r\n")
		return "", errors.New("no password was entered")
	}
	return password, err
}
