package group

// IsLibrdkafka reports whether a client's software, as stated in ApiVersions, is built on librdkafka.
func IsLibrdkafka(name string) bool { return softwareOf(Client{Software: name}) == librdkafka }
