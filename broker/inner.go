package broker

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// checkInnerAddress validates --inner-address, and gives it a port.
func (c *Config) checkInnerAddress() error {
	if c.InnerAddress == "" {
		return nil
	}
	host, port, err := ParseAddress(c.InnerAddress)
	if err != nil {
		return fmt.Errorf("--inner-address: %w", err)
	}
	if wildcard(host) || port == 0 {
		return fmt.Errorf("--inner-address %s: no daemon can connect there", c.InnerAddress)
	}
	c.InnerAddress = JoinAddress(host, port)
	return nil
}

// innerAddress returns the inner address for the broker record, or "" if it is the advertised one.
func (d *Daemon) innerAddress() string {
	inner := d.cfg.InnerAddress
	if inner == "" && d.cfg.Advertise != "" {
		inner = d.listener.Addr().String()
		if listen, err := netip.ParseAddrPort(inner); err == nil && listen.Addr().IsUnspecified() {
			inner = JoinAddress(innerHost(hostAddresses(), d.advertise.host), int32(listen.Port()))
		}
	}
	if inner == d.Address() {
		return ""
	}
	return inner
}

// innerHost chooses among the host's addresses for a wildcard listener. With several networks, a
// guess could move traffic to one that is not meant for it, so only local processes get a short cut.
func innerHost(own []netip.Addr, advertised string) string {
	if ip, err := netip.ParseAddr(advertised); err == nil && slices.Contains(own, ip) {
		return advertised
	}
	if slices.ContainsFunc(own, netip.Addr.Is4) {
		own = slices.DeleteFunc(slices.Clone(own), netip.Addr.Is6)
	}
	if len(own) == 1 {
		return own[0].String()
	}
	return "127.0.0.1"
}

// hostAddresses returns the addresses of this host that others may reach.
func hostAddresses() (own []netip.Addr) {
	networks, _ := net.InterfaceAddrs() // a sandbox may forbid it, which leaves loopback
	for _, n := range networks {
		if p, err := netip.ParsePrefix(n.String()); err == nil && p.Addr().IsGlobalUnicast() {
			own = append(own, p.Addr())
		}
	}
	return own
}
