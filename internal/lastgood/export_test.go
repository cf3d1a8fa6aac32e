package lastgood

// ProgressKey is the context key of [Progress].
var ProgressKey = progressKey{}
