package run

import (
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
)

// commandOf returns the child's command line and environment.
func (r *Runner) commandOf(u *unit) (args, env []string) {
	o, partitions := u.o, u.partitions
	number, fence := strconv.Itoa(int(o.Partition.Number)), strconv.FormatInt(o.Token, 10)
	group := r.cfg.Membership.Group
	replacer := newReplacer("{partition}", number, "{partitions}", strconv.Itoa(partitions), "{topic}", o.Partition.Topic, "{group}", group, "{fence}", fence)
	for _, arg := range r.cfg.Command {
		if u.batch == nil { // a shell would run what a name brings into its script
			arg = replacer.Replace(arg)
		}
		args = append(args, arg)
	}
	ours := map[string]string{
		"MUSTER_GROUP": group, "MUSTER_TOPIC": o.Partition.Topic, "MUSTER_PARTITION": number,
		"MUSTER_HOME": strconv.Itoa(int(o.Partition.Home)), "MUSTER_FENCE": fence, "MUSTER_PARTITIONS": strconv.Itoa(partitions),
		"MUSTER_RUN_GROUP": group, // by which a child's muster knows that MUSTER_GROUP is not meant for it
		"MUSTER_MEMBER":    r.id, "MUSTER_STREAM": strconv.Itoa(int(o.Stream)),
	}
	if offset, has := r.offsetOf(u); has {
		ours["MUSTER_OFFSET"] = offset
	}
	for _, v := range os.Environ() {
		// Most programs take the first of two variables of one name.
		name, _, _ := strings.Cut(v, "=")
		if _, replaced := ours[name]; !replaced && name != childVariable {
			env = append(env, v)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(ours)) {
		env = append(env, name+"="+ours[name])
	}
	return args, env
}

// offsetOf returns the value of MUSTER_OFFSET, and whether the child gets that variable.
func (r *Runner) offsetOf(u *unit) (value string, has bool) {
	if u.batch != nil {
		return strconv.FormatInt(u.batch.offset, 10), true
	}
	if n, ok := u.o.Checkpoint(); ok {
		value = strconv.FormatInt(n, 10)
	}
	return value, r.cfg.Membership.Checkpoints
}

// newReplacer is like strings.NewReplacer, but leaves a placeholder alone after a $. In
// sh -c 'echo ${topic}' it is the shell's.
func newReplacer(pairs ...string) *strings.Replacer {
	return strings.NewReplacer(append([]string{"${", "${"}, pairs...)...)
}

// countsPartitions reports whether a command line has the placeholder {partitions}.
func countsPartitions(command []string) bool {
	replacer := newReplacer("{partitions}", "")
	return slices.ContainsFunc(command, func(arg string) bool { return replacer.Replace(arg) != arg })
}

// replaceOutdated restarts the children whose command line has an earlier number of partitions. A
// child that has only MUSTER_PARTITIONS runs on, because every child has that variable.
func (r *Runner) replaceOutdated() {
	if !r.counts {
		return
	}
	for u := range r.units {
		// A child that waits for its start gets the number of that moment.
		started := u.id != 0 || u.child.state == childResting
		if started && u.partitions != u.o.Partitions() {
			if u.child.state == childUp {
				r.logOf(u).Info("restarting the child, because the topic has grown", "partitions", u.o.Partitions())
			}
			r.step(u, input{kind: inOutdated})
		}
	}
}
