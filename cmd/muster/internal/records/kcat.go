package records

import "regexp"

// kcatStart matches the beginning of a line of kcat -J. An old kcat writes neither the timestamp nor the broker.
var kcatStart = regexp.MustCompile(`^\{\s*"topic":\s*"[^"]+",\s*"partition":\s*\d+,\s*"offset":\s*\d+,\s*("tstype":|"broker":|"key":.*"payload":)`)

// kcatFilter converts such a line. kcat lists the names and values of headers in one array.
const kcatFilter = `{partition, timestamp: .ts, key, value: .payload, ` +
	`headers: (.headers | if type == "array" then [range(0; length; 2) as $i | {key: .[$i], value: .[$i+1]}] else . end)}`

// kcatAdvice says how to store the records of such lines. jq would replace bytes that are not UTF-8.
const kcatAdvice = "if its records are text, convert it for --input json with: jq -c '" + kcatFilter + "'"
