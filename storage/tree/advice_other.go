//go:build !linux || portable

package tree

// useAdvice is false because the arguments of madvise mean something else outside Linux.
const useAdvice = false
