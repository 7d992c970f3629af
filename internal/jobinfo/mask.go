package jobinfo

// Masker replaces the values that have a secret's name. A nil Masker knows the built-in names. It is safe for concurrent use.
type Masker struct{ names []string }

// NewMasker returns a Masker for the built-in names and the extra ones.
func NewMasker(extra []string) *Masker { return &Masker{names: extra} }
