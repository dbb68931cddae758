.PHONY: status
status: ## show the version, the containers, the backups and the problems of the deployment
	$(GO) tool rkcy status

.PHONY: backups
backups: ## take a backup, and copy it to backups/
	$(GO) tool rkcy backup

.PHONY: rollback
rollback: ## return to the version before the last deployment
	$(GO) tool rkcy rollback
