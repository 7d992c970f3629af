//go:build !portable

package tree

const useAdvice = true
