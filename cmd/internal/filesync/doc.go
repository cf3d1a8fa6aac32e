// Package filesync implements watchcast sync, which keeps a directory, a single file or a rendered
// template equal to the keys that match a pattern, and runs a command after each change. Package
// follow supplies the keys.
//
// # Steps
//
// [syncLoop.follow] waits until the keys have changed and settled, the template was edited, a retry
// is due, or a poll has found drift or a moved link. [syncLoop.once] then takes the latest keys
// through these steps, in this order:
//
//  1. Resolving the path, because a deploy may have repointed a link (location.go).
//  2. The rollback of a check that was interrupted (undo.go).
//  3. The content. A single file is encoded or rendered from all keys (file.go, templatefile.go). A
//     directory takes only the keys that differ from its index (dir.go, index.go). Sealed values
//     are opened here, so the later steps compare clear text.
//  4. The comparison with the files on disk. If they are equal, steps 5 to 7 are skipped.
//  5. The choice of the drifted files that may be restored with this update (repair.go).
//  6. The check, on a private copy or with the new files in place (check.go). An update that fails
//     it is rejected.
//  7. The mark that the command is due (sidefiles.go), and the replacement of the files. After a
//     check in place, removing the undo file makes them permanent instead.
//  8. The command, if it is due. Its success removes the mark.
//  9. The report for watchcast rollout, if a leader has confirmed the keys. It is failing while a
//     drifted file is left alone, or a link to the target is gone.
//
// # Rules
//
//   - Each file is replaced atomically, but the files of a directory are replaced one at a time.
//   - An error in the keys, the template or the check leaves the last good files in place. It is
//     retried with backoff, and a change ends the wait.
//   - The process may be killed at any point. The mark precedes a permanent change, the undo file
//     precedes unchecked files, and a directory lists a file before it exists. The next start
//     continues from those side files.
//   - Without --allow-empty, files are not emptied because no key matches, unless a revision has
//     deleted the single last key. They also stay if another cluster lacks most of their keys
//     (cluster.go). Neither case is retried until something changes.
//   - Keys that no leader has confirmed never replace the files of an earlier run, and nothing is
//     repaired while the keys are stale.
//   - In a directory, only listed files and folders are replaced or deleted (folders.go). A single
//     file that may be hand-written is saved first (originals.go).
//   - Of two running processes with one target, only one repairs it, and a single file takes no
//     other content from the second (claim.go).
//
// # Goroutines
//
// One goroutine runs all steps, so changes that arrive during a check or a command are coalesced
// into the next pass. Two others enter this package: [templateFile.watch] polls the template, and
// the source of the keys calls [syncTarget.checkCluster]. Steps 4 to 7 hold the directory's lock,
// which orders them with other sync processes. The check of a private copy holds only a lock for
// its own target (targetlock.go).
package filesync
