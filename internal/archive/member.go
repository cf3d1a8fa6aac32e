package archive

import "context"

type formerMemberKey struct{}

// WithFormerMember returns a context in which node.BackupDir sets *former if the directory's node is not a member of its
// cluster. That is not an error, and only the backup command reports it, so it is kept out of the API of package node.
// It cannot be an unexported field of node.DirBackup either: that would break literals without field names.
func WithFormerMember(ctx context.Context, former *bool) context.Context {
	return context.WithValue(ctx, formerMemberKey{}, former)
}

// NoteFormerMember sets the variable that was passed to [WithFormerMember], if any.
func NoteFormerMember(ctx context.Context) {
	if former, ok := ctx.Value(formerMemberKey{}).(*bool); ok {
		*former = true
	}
}
