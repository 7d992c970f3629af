package wire

// parseErrorLength checks error=, the length of the error text in front of a retry's body.
func parseErrorLength(_ *Key, name, value []byte) error {
	_, err := optionCount(name, value, 0, maxFailure)
	return err
}

// RetriesInPlace reports whether the key has error=, which makes a cas a retry.
func (k *Key) RetriesInPlace() bool { return k.hasAny(OptError) }

// ErrorLength returns the value of error=, or 0.
func (k *Key) ErrorLength() int {
	if !k.RetriesInPlace() {
		return 0
	}

	length, _ := optionCount(nil, k.valueAfter("/error="), 0, maxFailure) // Parse has checked it
	return int(length)
}

// checkCas checks all options of a cas that has any.
func (k *Key) checkCas() error {
	if !k.RetriesInPlace() {
		return k.misplacedOptionError(k.Options)
	}
	return nil
}
