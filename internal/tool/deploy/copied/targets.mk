.PHONY: status
status: ## show the containers, the backups, the disk and the problems of the deployment
	$(GO) tool rkcy compose ps
	$(GO) tool rkcy compose exec -T backup sh -c 'echo Backups: $$(ls /backups); df -h /backups'
	$(GO) tool rkcy compose run --rm cli status --deep
	@if $(GO) tool rkcy compose ps backup | grep -q unhealthy; then echo "There is no recent backup."; exit 1; fi

.PHONY: backups
backups: ## copy the server's backups to backups/
	mkdir -p -m 0700 backups
	$(GO) tool rkcy compose cp backup:/backups/. backups
