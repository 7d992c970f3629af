// Package repocheck holds tests of the repository itself: the import rules, and that the manual matches the code.
package repocheck
