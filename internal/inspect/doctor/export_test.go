package doctor

// Questions returns what Check would like to know.
func (t Tree) Questions() Questions { return t.read().questions() }

// Check is one look of the doctor.
func Check(t Tree, p Probes) []Finding { return t.read().check(p) }
