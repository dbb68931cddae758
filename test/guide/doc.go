// Package guide checks that the code and output in the README, the guides and the tutorial match
// the repository.
//
//   - A code block with a path after its language must be an exact excerpt of that file,
//     apart from indentation. Those files are compiled and tested.
//   - A page shows the import path of each package that its Go code uses.
//   - A page links to and quotes only files that the installed module has. The code for that is in examples/recipes.
//   - A YAML block without a path must be a valid fragment of a platform file, and a proto
//     block a valid fragment of a .proto file.
//   - The commands in a "console" block are run against the rpg example, and must produce
//     the output shown. "…" matches any text.
//   - Every command and edit in docs/tutorial.md is performed, in order.
//   - So is every command and edit in the guides about the box office in examples/tickets, whose own tests then run.
//   - The commands and edits in docs/guide/releases.md are left to TestDrillRelease in test/releases.
//   - The commands in docs/guide/scaling.md start two platforms on one broker.
//   - The functions in transactions_test.go run on a separate platform.
package guide
