package private

// HolderPrefix starts the names under which a daemon holds a group in Kafka. The id of its cluster
// follows in the instance id, and its broker id in the client id.
const HolderPrefix = "muster-"
