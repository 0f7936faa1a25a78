//! `shoal stack ls`, `ps` and `services`.

use std::collections::BTreeMap;

use clap::Args;
use shoal_api::types::{Service, Task};
use shoal_client::{Client, Filters};
use shoal_compose::STACK_LABEL;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::order::natural;
use shoal_console::streams::{note, print_formatted};

use super::members::stack_filters;
use super::name::name;
use crate::failure::CommandError;
use crate::flags::ListFlags;
use crate::output::{Listing, Row, Style};
use crate::service::{TaskListFlags, list_services, render_tasks};
use crate::system::FormatArgs;

#[derive(Args, Debug)]
pub(crate) struct TasksArgs {
    #[command(flatten)]
    list: TaskListFlags,
    /// The stack's name
    #[arg(value_name = "STACK", value_parser = name)]
    stack: String,
}

#[derive(Args, Debug)]
pub(crate) struct ServicesArgs {
    #[command(flatten)]
    list: ListFlags,
    /// The stack's name
    #[arg(value_name = "STACK", value_parser = name)]
    stack: String,
}

pub(super) async fn list(flags: &FormatArgs, client: &Client) -> Result<u8, Error> {
    let filters = Filters::from([("label".to_owned(), BTreeMap::from([(STACK_LABEL.to_owned(), true)]))]);
    let services: Vec<Service> = client
        .get("/services", "list the services")
        .filters(&filters)
        .fetch()
        .await?;
    print_formatted(&listing(&services).render(&Style::new(flags.format.as_deref(), false))?)?;
    Ok(EXIT_SUCCESS)
}

fn listing(services: &[Service]) -> Listing {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for stack in services
        .iter()
        .filter_map(|service| service.spec.labels.get(STACK_LABEL))
    {
        *counts.entry(stack).or_default() += 1;
    }
    let mut stacks: Vec<(&str, usize)> = counts.into_iter().collect();
    stacks.sort_by(|(left, _), (right, _)| natural(left, right));
    let row = |(stack, count): (&str, usize)| Row::default().with("Name", stack).with("Services", count.to_string());
    Listing {
        table: vec![("Name", "NAME"), ("Services", "SERVICES")],
        extra_columns: Vec::new(),
        identifier: "Name",
        rows: stacks.into_iter().map(row).collect(),
    }
}

pub(super) async fn tasks(args: TasksArgs, client: &Client) -> Result<u8, Error> {
    let filters = stack_filters(&args.stack);
    let all: Vec<Task> = client.get("/tasks", "list the tasks").filters(&filters).fetch().await?;
    if all.is_empty() {
        return Err(CommandError::EmptyStack { name: args.stack }.into());
    }
    print_formatted(&render_tasks(client, &args.list, &filters).await?)?;
    Ok(EXIT_SUCCESS)
}

pub(super) async fn services(args: ServicesArgs, client: &Client) -> Result<u8, Error> {
    let found = list_services(&args.list, &stack_filters(&args.stack), client).await?;
    if found == 0 {
        note(&format!("Nothing found in stack: {}", args.stack));
    }
    Ok(EXIT_SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacks_are_counted_by_their_label() {
        let in_stack = |stack: &str| {
            let mut service = Service::default();
            service.spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
            service
        };
        let all = [
            in_stack("shop10"),
            in_stack("shop9"),
            in_stack("shop10"),
            Service::default(),
        ];
        insta::assert_snapshot!(listing(&all).render(&Style::Table).unwrap(), @r"
        NAME      SERVICES
        shop9     1
        shop10    2
        ");
    }
}
