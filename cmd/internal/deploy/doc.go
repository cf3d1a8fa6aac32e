// Package deploy implements watchcast deploy.
package deploy
