// Package deploy implements watchcast deploy: an import with --delete, under a lock and with a record
// of the last one, and then a rollout.
//
// Four rules decide what a deploy does. Each is a function of the tree, the plan, the records and the
// reports, and sends no request:
//
//  1. It merges like Git: findConflicts.
//  2. Exit code 0 means that every known consumer is current: audiences.judge.
//  3. Emptying is stated: checkEmptyFiles and checkEmptiedPatterns.
//  4. A host gets the tree's files: checkFiles.
package deploy
