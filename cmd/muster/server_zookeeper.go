package main

import (
	"fmt"
	"net/netip"
	"strings"
)

// allowedNetworks reads --zookeeper-allow: networks and single addresses, separated by
// commas or spaces.
func allowedNetworks(given []string) ([]netip.Prefix, error) {
	var networks []netip.Prefix
	for text := range strings.FieldsSeq(strings.ReplaceAll(strings.Join(given, " "), ",", " ")) {
		plain := strings.NewReplacer("[", "", "]", "").Replace(text)
		network, err := netip.ParsePrefix(plain)
		if ip, ipErr := netip.ParseAddr(plain); ipErr == nil && ip.Zone() == "" {
			network, err = ip.Prefix(ip.BitLen())
		}
		if err != nil || strings.Contains(text, "]:") {
			return nil, fmt.Errorf("--zookeeper-allow %.80q: want an IP address or a network, such as 10.2.0.7, 10.1.0.0/16 or fd00::/64", text)
		}
		if network = network.Masked(); network.Addr().Is4In6() { // IPv4 clients are matched as IPv4
			network = netip.PrefixFrom(network.Addr().Unmap(), network.Bits()-96)
		}
		networks = append(networks, network)
	}
	return networks, nil
}
