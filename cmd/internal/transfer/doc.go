// Package transfer implements import and export, which copy between keys and files.
package transfer
