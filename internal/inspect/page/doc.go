// Package page serves the web page that shows who owns what, who is behind, and why it
// moved. The page only reads. docs/inspect.md describes it. Only the daemon needs this package.
//
// Create a Handler with New, give it to the daemon as broker.Config.Page, call Start once the
// daemon has started, and Close before it stops. The daemon decides who may see the page.
// A panic of any goroutine of a request continues in ServeHTTP.
//
// # Addresses
//
//   - /: the problems of the cluster and the unhealthy groups, with what, since when and why; below
//     them the latest entries of "muster groups history", and all groups, worst first.
//   - /?filter=pay&sort=lag: the same, filtered by a part of a name or a topic, or by a word on the page; "sort" is "name",
//     "lag", "commit" or "move".
//   - /?group=shop: one group: members, partitions, moves, who owned what, and the phase and next
//     step of its migration.
//   - /?view=cluster: what "muster status" prints, and the daemons, the members of etcd and the topics.
//   - /?view=cutover: what "muster cutover status" shows. Its link appears with --zookeeper-from.
//
// # Changing the page
//
// internal/inspect/page has the handler, and its directory "static" the files that the browser gets. There
// is no build step. The daemon sends lists of rows, and after the first frame only the rows that
// have changed. To show a new fact:
//
//  1. Add it to a row in Go, with the type "name" or "text" if a client can choose it, and to
//     internal/inspect/page/static/types.js.
//  2. Draw it with "h" of internal/inspect/page/static/dom.js, which never parses text as HTML.
//  3. Run .ci/lint-members javascript, and in "conformance", go test -run TestPage -pictures DIR.
//     Look at the pictures.
package page
