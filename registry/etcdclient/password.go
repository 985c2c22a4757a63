package etcdclient

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"

	"github.com/muster-io/muster/internal/base/textfile"
)

// A password is the one that all logins of a Store use. It changes only when etcd refuses it. So its
// file may be replaced long before etcd's password is, and no login fails in between.
type password struct {
	user string
	file string // empty if the password cannot be read again

	mu       sync.Mutex
	text     string
	replaced bool         // etcd has not accepted text since it was read again
	log      *slog.Logger // nil during Open, whose error tells of a refusal
	said     string       // what the log has said about the refusal that lasts
}

// newPassword returns nil if the options have no user.
func newPassword(o Options) (*password, error) {
	p := &password{user: o.User, text: o.Password, file: o.PasswordFile}
	if p.text == "" && p.file != "" {
		var err error
		if p.text, err = textfile.ReadPassword(p.file); err != nil {
			return nil, fmt.Errorf("read the password for etcd: %w", err)
		}
	}
	switch {
	case (p.user == "") != (p.text == ""):
		return nil, errors.New("etcd user and password go together: set --etcd-user and --etcd-password-file, or neither")
	case p.user == "":
		return nil, nil
	}
	return p, nil
}

// logTo makes later refusals appear in log.
func (p *password) logTo(log *slog.Logger) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.log = log
}

func (p *password) current() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.text
}

// noteRefusal reports whether there is another password to try than the refused one. Otherwise it logs why not.
func (p *password) noteRefusal(refused string) (hasOther bool) {
	text, err := p.readAgain()
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.text != refused: // another login has read the file meanwhile
		return true
	case err == nil && text != refused:
		p.text, p.replaced = text, true
		return true
	}
	advice := "put the new one into " + p.file + "; that needs no restart"
	if err != nil {
		advice = err.Error()
	}
	if p.log != nil && advice != p.said {
		p.said = advice
		p.log.Warn("etcd refuses the password", "user", p.user, "advice", advice)
	}
	return false
}

func (p *password) readAgain() (string, error) {
	if p.file == "" {
		return "", errors.New("it is not from a file, so a new one needs a restart")
	}
	// A pipe, as from a shell's <(command), has given all that it had, and a FIFO would block.
	if info, err := os.Stat(p.file); err == nil && !info.Mode().IsRegular() {
		return "", fmt.Errorf("%s is no regular file, so a new password needs a restart", p.file)
	}
	text, err := textfile.ReadPassword(p.file)
	switch {
	case err != nil:
		return "", fmt.Errorf("mend its file: %w", err)
	case text == "":
		return "", fmt.Errorf("mend its file: %s is empty", p.file)
	}
	return text, nil
}

// noteSuccess logs the end of a refusal, or the first use of a new password.
func (p *password) noteSuccess(accepted string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.log == nil || accepted != p.text:
		return
	case p.replaced:
		p.log.Info("using the replaced password for etcd", "user", p.user, "file", p.file)
	case p.said != "":
		p.log.Info("etcd accepts the password again", "user", p.user)
	}
	p.replaced = false
	p.said = ""
}
