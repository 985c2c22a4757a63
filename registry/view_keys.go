package registry

import "github.com/tidwall/btree"

// keyMap holds the keys under one prefix, in byte order. Copying it is cheap, because the
// copies share their nodes until one of them changes.
//
// It hides the tree's type, and its methods are not inlined. Go compiles all methods of a generic
// type again in each package that can reach it through an import, which for this one is most.
type keyMap struct{ tree any }

func treeOf(m *keyMap) *btree.Map[string, KV] { return m.tree.(*btree.Map[string, KV]) }

//go:noinline
func newKeyMap() *keyMap { return &keyMap{new(btree.Map[string, KV])} }

//go:noinline
func (m *keyMap) Copy() *keyMap { return &keyMap{treeOf(m).Copy()} }

//go:noinline
func (m *keyMap) Len() int { return treeOf(m).Len() }

//go:noinline
func (m *keyMap) Get(key string) (KV, bool) { return treeOf(m).Get(key) }

//go:noinline
func (m *keyMap) Scan(yield func(string, KV) bool) { treeOf(m).Scan(yield) }

//go:noinline
func (m *keyMap) Ascend(from string, yield func(string, KV) bool) { treeOf(m).Ascend(from, yield) }
